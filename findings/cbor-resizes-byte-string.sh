#!/bin/bash
# github.com/fxamacker/cbor/v2 v2.10.0: Unmarshal accepts a byte string of any length for a Go byte array, such as a
# hash or a key. It pads a short string with zeros and cuts a long one, so different inputs give equal values. Its
# documentation says so only of CBOR arrays, and a number that does not fit is an error. A method UnmarshalBinary on
# the array's type can check the length.
#
# Seen:
#   0102 into [4]byte: 01020000, error false; with UnmarshalBinary: error true
#   01020304 into [4]byte: 01020304, error false; with UnmarshalBinary: error false
#   010203040506 into [4]byte: 01020304, error false; with UnmarshalBinary: error true
#   256 into a byte: error true
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cat > main.go <<'END'
package main

import (
	"errors"
	"fmt"

	"github.com/fxamacker/cbor/v2"
)

type checked [4]byte

func (c *checked) UnmarshalBinary(b []byte) error {
	if len(b) != len(c) {
		return errors.New("wrong length")
	}
	*c = checked(b)
	return nil
}

func fails(from, into any) bool {
	encoded, err := cbor.Marshal(from)
	if err != nil {
		panic(err)
	}
	return cbor.Unmarshal(encoded, into) != nil
}

func main() {
	for _, input := range [][]byte{{1, 2}, {1, 2, 3, 4}, {1, 2, 3, 4, 5, 6}} {
		var array [4]byte
		failed := fails(input, &array)
		fmt.Printf("%x into [4]byte: %x, error %t; with UnmarshalBinary: error %t\n",
			input, array, failed, fails(input, new(checked)))
	}
	fmt.Println("256 into a byte: error", fails(256, new(byte)))
}
END
go mod init finding 2>/dev/null
go get github.com/fxamacker/cbor/v2@v2.10.0 2>/dev/null
go run . | tee output
diff - output <<'END'
0102 into [4]byte: 01020000, error false; with UnmarshalBinary: error true
01020304 into [4]byte: 01020304, error false; with UnmarshalBinary: error false
010203040506 into [4]byte: 01020304, error false; with UnmarshalBinary: error true
256 into a byte: error true
END

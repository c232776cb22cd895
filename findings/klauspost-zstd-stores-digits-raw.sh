#!/bin/bash
# github.com/klauspost/compress v1.20.3: at zstd.SpeedFastest, a block in which the encoder finds no repeated
# string is stored as it is, however few distinct bytes it has. The output of seq 20000 has 11, and grows. The
# default level does the same to base64. WithAllLitEntropyCompression turns the Huffman coding of such blocks on.
#
# Seen, as the size of the output in percent of the input:
#   digits fastest 100, with the option 42
#   base64 default 100, with the option 75
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cat > main.go <<'END'
package main

import (
	"encoding/base64"
	"fmt"
	"math/rand/v2"

	"github.com/klauspost/compress/zstd"
)

func report(name string, level zstd.EncoderLevel, input []byte) {
	percent := func(options ...zstd.EOption) int {
		e, err := zstd.NewWriter(nil, append(options, zstd.WithEncoderLevel(level))...)
		if err != nil {
			panic(err)
		}
		return 100 * len(e.EncodeAll(input, nil)) / len(input)
	}
	fmt.Printf("%s %v %d, with the option %d\n", name, level, percent(), percent(zstd.WithAllLitEntropyCompression(true)))
}

func main() {
	var digits []byte
	for i := range 20000 {
		digits = fmt.Appendln(digits, i+1)
	}
	report("digits", zstd.SpeedFastest, digits)
	random := make([]byte, 60000)
	rand.NewChaCha8([32]byte{}).Read(random)
	report("base64", zstd.SpeedDefault, base64.StdEncoding.AppendEncode(nil, random))
}
END
go mod init finding 2>/dev/null
go get github.com/klauspost/compress@v1.20.3 2>/dev/null
go run . | tee output
diff - output <<'END'
digits fastest 100, with the option 42
base64 default 100, with the option 75
END

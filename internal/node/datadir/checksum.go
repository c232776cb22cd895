package datadir

import (
	"bytes"
	"fmt"
	"hash/crc32"
)

// The small text files begin with a line that holds the checksum of the rest. Without it, a flipped
// bit would turn one valid number into another, such as epoch 1 into epoch 3.
const checksumPrefix = "# crc32c "

// withChecksum returns the contents of a file that holds text.
func withChecksum(text []byte) []byte {
	return append(fmt.Appendf(nil, "%s%08x\n", checksumPrefix, crc32.Checksum(text, castagnoli)), text...)
}

// checkedText undoes withChecksum, and reports whether the file is intact.
func checkedText(file []byte) (text []byte, ok bool) {
	_, text, _ = bytes.Cut(file, []byte("\n"))
	return text, bytes.Equal(file, withChecksum(text))
}

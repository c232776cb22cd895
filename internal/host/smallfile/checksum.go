package smallfile

import (
	"bytes"
	"fmt"
	"hash/crc32"
)

// ChecksumPrefix begins the first line of a file, which holds the checksum of the rest. Without it,
// a flipped bit would turn one valid number into another, such as epoch 1 into epoch 3.
const ChecksumPrefix = "# crc32c "

// WithChecksum returns the contents of a file that holds text.
func WithChecksum(text []byte) []byte {
	sum := crc32.Checksum(text, crc32.MakeTable(crc32.Castagnoli))
	return append(fmt.Appendf(nil, "%s%08x\n", ChecksumPrefix, sum), text...)
}

// CheckedText undoes WithChecksum, and reports whether the file is intact.
func CheckedText(file []byte) (text []byte, ok bool) {
	_, text, _ = bytes.Cut(file, []byte("\n"))
	return text, bytes.Equal(file, WithChecksum(text))
}

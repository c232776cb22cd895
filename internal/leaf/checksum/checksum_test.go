package checksum

import (
	"bytes"
	"testing"
)

func TestJoin(t *testing.T) {
	data := bytes.Repeat([]byte("0123456789abc"), 1000)
	for _, length := range []int{0, 1, blockSize - 1, blockSize, blockSize + 1, 3 * blockSize, len(data)} {
		at := len(data) - length
		if got := Join(Of(data[:at]), Of(data[at:]), length); got != Of(data) {
			t.Errorf("with %d bytes in the second range, the CRC is %08x, want %08x", length, got, Of(data))
		}
	}
}

func TestNarrowKeepsMismatch(t *testing.T) {
	const written = "left data right"
	sum := Sum{CRC: Of([]byte(written))}.Trim(5, 6)
	for _, stored := range []string{written, "left \x00\x00\x00\x00 right", "eft data right."} {
		part := []byte(stored[5:9])
		if got := sum.Narrow(Of([]byte(stored)), Of(part)).Matches(part); got != (stored == written) {
			t.Errorf("Matches is %v for %q", got, stored)
		}
	}
}

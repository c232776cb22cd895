package mountcall

import (
	"bytes"
	"fmt"
	"testing"

	"dfs/tests/golden"
)

// A command may be of another release than the mount.
func TestGoldenIoctls(t *testing.T) {
	golden.Check(t, "mountcall-ioctls", [][]uint32{{IoctlSend, IoctlReceive, IoctlChallenge}},
		func(numbers []uint32) []byte { return fmt.Append(nil, numbers) }, nil)
	golden.Check(t, "mountcall-pages", []int{2}, func(offset int) []byte {
		page := make([]byte, PageSize)
		fillPage(page, []byte("a request"), offset)
		return bytes.TrimRight(page, "\x00")
	}, nil)
}

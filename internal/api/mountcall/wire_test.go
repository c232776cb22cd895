package mountcall

import (
	"bytes"
	"testing"

	"dfs/internal/rpc"
)

// FuzzAssembler checks that any request survives paging, and that Add accepts any page.
func FuzzAssembler(f *testing.F) {
	f.Add("log", []byte("path"), uint8(0))
	f.Add("\xff", []byte{0, 0, 0, 0, 2, 0, 0, 0, 0xa1, 0xff}, uint8(40))
	f.Fuzz(func(t *testing.T, name string, data []byte, kilobytes uint8) {
		page := make([]byte, PageSize)
		copy(page, data)
		_, _ = new(Assembler).Add(page)

		body := append(make([]byte, int(kilobytes)<<10), data...)
		method := rpc.Method[[]byte, rpc.None](name)
		encoded := method.Request(body)
		if len(encoded) > MaxRequest {
			return
		}
		var a Assembler
		var request *rpc.Request
		for offset := 0; offset < len(encoded); {
			first := offset == 0
			offset = fillPage(page, encoded, offset)
			if _, errno := new(Assembler).Add(page); !first && errno != ErrDropped {
				t.Fatalf("a page without its predecessors: %v", errno)
			}
			request, _ = a.Add(page)
		}
		if request == nil {
			t.Fatal("the request is incomplete")
		}
		if got, err := method.Argument(*request); err != nil || !bytes.Equal(got, body) {
			t.Fatalf("the request %q of %d bytes did not survive", name, len(body))
		}
	})
}

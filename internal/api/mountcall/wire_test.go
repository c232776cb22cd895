package mountcall

import (
	"bytes"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// MC2: an error keeps its kind, text and hint.
func TestErrorFrame(t *testing.T) {
	var f frame[string]
	err := decoding.Unmarshal(EncodeError(hint.Add(errs.New(errs.Exists, "\xff exists"), "remove it")), &f)
	if err != nil || !f.Last {
		t.Fatalf("%+v, %v", f, err)
	}
	if got := f.err(); errs.KindOf(got) != errs.Exists || got.Error() != "\xff exists" || hint.Of(got) != "remove it" {
		t.Errorf("got %q with the hint %q", got, hint.Of(got))
	}
}

// FuzzAssembler checks that any request survives paging (MC1), and that Add accepts any page.
func FuzzAssembler(f *testing.F) {
	f.Add("log", []byte("path"), uint8(0))
	f.Add("\xff", []byte{0, 0, 0, 0, 2, 0, 0, 0, 0xa1, 0xff}, uint8(40))
	f.Fuzz(func(t *testing.T, name string, data []byte, kilobytes uint8) {
		page := make([]byte, PageSize)
		copy(page, data)
		_, _ = new(Assembler).Add(page)

		body := append(make([]byte, int(kilobytes)<<10), data...)
		encoded, err := encodeRequest(name, body)
		if err != nil {
			return
		}
		var a Assembler
		var request *Request
		for offset := 0; offset < len(encoded); {
			first := offset == 0
			offset = fillPage(page, encoded, offset)
			if _, errno := new(Assembler).Add(page); !first && errno != ErrDropped {
				t.Fatalf("a page without its predecessors: %v", errno)
			}
			request, _ = a.Add(page)
		}
		var got []byte
		if request == nil || request.Name != name || request.Decode(&got) != nil || !bytes.Equal(got, body) {
			t.Fatalf("the request %q of %d bytes did not survive", name, len(body))
		}
	})
}

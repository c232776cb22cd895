package buffers

import "testing"

func newText(room int, text string) *Ref {
	r := New(room, len(text))
	copy(r.Bytes(), text)
	return r
}

func TestLastReleaseRecycles(t *testing.T) {
	Poison()
	first := newText(0, "data")
	second := first.Share()
	b := first.Bytes()
	first.Release()
	if got := string(second.Bytes()); got != "data" {
		t.Errorf("the second holder has %q", got)
	}
	second.Release()
	if string(b) != "\xdb\xdb\xdb\xdb" {
		t.Errorf("the released buffer has %q", b)
	}
}

func TestReleasedRefPanics(t *testing.T) {
	r := newText(0, "data")
	r.Release()
	for name, use := range map[string]func(){
		"Bytes": func() { r.Bytes() }, "Share": func() { r.Share() }, "Release": r.Release,
		"Enclose": func() { r.Enclose(nil, 0, nil) },
	} {
		func() {
			defer func() { _ = recover() }()
			use()
			t.Errorf("%s did not panic", name)
		}()
	}
}

func TestEnclose(t *testing.T) {
	Poison()
	for _, c := range []struct {
		head, tail string
		copies     bool
	}{{"", "", false}, {"<", ">", false}, {"<<", ">>", false}, {"<<<", "", true}, {"", ">>>", true}} {
		r := newText(2, "data..")
		whole := r.Enclose([]byte(c.head), 4, []byte(c.tail))
		copied := &whole.Bytes()[len(c.head)] != &r.Bytes()[0]
		r.Release()
		if got := string(whole.Bytes()); got != c.head+"data"+c.tail || copied != c.copies {
			t.Errorf("%+v: got %q; copied: %v", c, got, copied)
		}
	}
}

// A message that a link still holds keeps its head when the data is sent again.
func TestEncloseSparesOtherHolders(t *testing.T) {
	r := newText(1, "data")
	first := r.Enclose([]byte("1"), 4, nil)
	second := r.Enclose([]byte("2"), 4, nil)
	if string(first.Bytes()) != "1data" || string(second.Bytes()) != "2data" {
		t.Errorf("the messages are %q and %q", first.Bytes(), second.Bytes())
	}
	first.Release()
	if third := r.Enclose([]byte("3"), 4, nil); &third.Bytes()[1] != &r.Bytes()[0] {
		t.Error("the only holder got a copy")
	}
}

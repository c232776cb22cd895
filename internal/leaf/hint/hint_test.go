package hint

import (
	"fmt"
	"io"
	"testing"

	"dfs/internal/leaf/errs"
)

// Of finds the outermost hint through wrapping, and hints preserve the text and kind.
func TestHints(t *testing.T) {
	inner := Add(errs.Wrap(errs.NoSpace, io.ErrShortWrite, "append"), "df -h %s", "/data")
	outer := fmt.Errorf("start: %w", inner)
	if Of(outer) != "df -h /data" || outer.Error() != "start: append: short write" ||
		errs.KindOf(outer) != errs.NoSpace {
		t.Errorf("got %q, hint %q, kind %v", outer, Of(outer), errs.KindOf(outer))
	}
	if again := Add(outer, "dfs status"); Of(again) != "dfs status" {
		t.Errorf("hint %q", Of(again))
	}
	if Of(io.EOF) != "" || Of(nil) != "" || Add(nil, "x") != nil {
		t.Error("found a hint although none was added")
	}
}

func TestQuote(t *testing.T) {
	for in, want := range map[string]string{
		"/mnt/dfs": "/mnt/dfs", "": "''", "a b": "'a b'", "it's": `'it'\''s'`,
		"a/b c/b": "'a/b c/b'", "/x y/": "'/x y/'",
	} {
		if got := Quote(in); got != want {
			t.Errorf("Quote(%q) = %s, want %s", in, got, want)
		}
	}
}

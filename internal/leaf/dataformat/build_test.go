package dataformat

import (
	"strings"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

func expect(t *testing.T, err error, want string) {
	t.Helper()
	if want == "" && err != nil ||
		want != "" && (errs.KindOf(err) != errs.NotSupported || !strings.Contains(err.Error()+hint.Of(err), want)) {
		t.Errorf("got %v with the hint %q, want %q", err, hint.Of(err), want)
	}
}

func TestCheckOpens(t *testing.T) {
	b := Build{Release: "1.0.0", Formats: Range{First + 1, First + 2}}
	expect(t, b.CheckOpens("it", First-1), "before the first release")
	expect(t, b.CheckOpens("it", First), "Too many releases were skipped")
	expect(t, b.CheckOpens("it", First+1), "")
	expect(t, b.CheckOpens("it", First+2), "")
	expect(t, b.CheckOpens("it", First+3), "no way back")
}

func TestCheckClient(t *testing.T) {
	first := Build{Release: "0.1.0", Formats: Range{First, First}}
	expect(t, first.CheckClient("it", First), "")
	expect(t, first.CheckClient("it", First+2), "")
	expect(t, first.CheckClient("it", First+3), "too old")
	expect(t, Build{}.CheckClient("it", First), "before the first release")
	expect(t, Build{Formats: Range{First, First + 9}}.CheckClient("it", First), "")
	expect(t, Build{Formats: Range{First + 1, First + 9}}.CheckClient("it", First), "too new")
}

// Every release opens the data of the first one.
func TestFirstFormatStays(t *testing.T) {
	if !Supported().Contains(First) || OldestRows > First {
		t.Errorf("this release supports %v, and rows from format %d", Supported(), OldestRows)
	}
}

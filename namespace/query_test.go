package namespace

import (
	"fmt"
	"slices"
	"testing"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
)

func TestFilesCreatedIn(t *testing.T) {
	h := newWithRoot(t)
	var files []ids.Ino
	times := []hlc.Timestamp{0} // times[i] precedes the creation of files[i]
	for i := range 5 {
		h.create(Create{Parent: ids.RootIno, Name: fmt.Sprint("d", i), Mode: 0o40755})
		files = append(files, h.create(Create{Parent: ids.RootIno, Name: fmt.Sprint("f", i), Mode: 0o100644}))
		times = append(times, h.now)
		if i == 2 {
			h.must(retain.Missed{Since: h.now, Until: hlc.Latest}) // skips inode numbers
		}
	}
	for from := range times {
		for to := from; to < len(times); to++ {
			got := FilesCreatedIn(h.r(), hlc.Gap{After: times[from], Before: times[to] + 1})
			if !slices.Equal(got, files[from:to]) {
				t.Errorf("files %d to %d: got %v, want %v", from, to, got, files[from:to])
			}
		}
	}
}

package index

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"dfs/internal/leaf/errs"
)

// A file that is created while the file system stops does not stay open.
func TestStopDuringCreate(t *testing.T) {
	for _, closing := range []bool{false, true} {
		fs := newStoppableFS(vfs.NewMem(), nil)
		open := 0
		disk := vfs.NewMem()
		_, err := fs.open("1.sst", "create ", func() (vfs.File, error) {
			fs.closing.Store(closing)
			fs.stop(errs.IO)
			f, err := disk.Create("1.sst", vfs.WriteCategoryUnspecified)
			open++
			return countedFile{f, &open}, err
		})
		if open != 0 || (err != nil) != closing {
			t.Errorf("closing=%t: %d files are open, and the error is %v", closing, open, err)
		}
	}
}

// A table whose last sync fails does not stay open.
func TestAbandonedTableIsClosed(t *testing.T) {
	fs := newStoppableFS(vfs.NewMem(), nil)
	open := 1
	_, err := fs.open("1.sst", "create ", func() (vfs.File, error) {
		f, err := fs.FS.Create("1.sst", vfs.WriteCategoryUnspecified)
		return countedFile{f, &open}, err
	})
	fs.stop(errs.IO)
	fs.closeAbandoned()
	fs.closeAbandoned()
	if err != nil || open != 0 {
		t.Errorf("%d files are open, and the error is %v", open, err)
	}
}

// A countedFile decrements a counter when it is closed.
type countedFile struct {
	vfs.File
	open *int
}

func (f countedFile) Close() error {
	*f.open--
	return f.File.Close()
}

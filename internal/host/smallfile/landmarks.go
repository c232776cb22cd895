package smallfile

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/internal/leaf/tasks"

	"golang.org/x/sys/unix"
)

// The files with landmarks.
const (
	SeenName   = "seen"   // those that the router of a node or a client has seen
	StoredName = "stored" // those of the replicas of a node
)

// The limits of the pause after a write of a LandmarkFile. A process that is killed forgets the landmarks of that
// pause, and cannot notice a rollback to a moment within it.
const (
	minLandmarkPause = 50 * time.Millisecond
	maxLandmarkPause = 400 * time.Millisecond
)

// nextLandmarkPause lengthens the pause only while the groups persist more than 250 operations a second. Twenty writes
// a second, for each file on each node, would slow such a load by a twentieth.
func nextLandmarkPause(pause time.Duration, operations ids.Version) time.Duration {
	const period = time.Second / 250
	if operations <= ids.Version(pause/period) {
		return minLandmarkPause
	}
	return min(2*pause, maxLandmarkPause)
}

// A LandmarkFile is a landmark.Set that outlasts its process.
//
// The set changes with every sync, so the file is overwritten in place and not synced. It survives the death
// of the process, and the kernel writes it back in time. A file that is old, damaged or missing only makes a
// rollback harder to notice, so such failures are ignored.
type LandmarkFile struct {
	*landmark.Set
	file  *os.File
	stop  context.CancelFunc
	saved chan struct{} // closed after the last write

	saving sync.Mutex // keeps an older set from overwriting a newer one
}

// OpenLandmarks opens or creates a file in a locked directory. The caller must call Close.
func OpenLandmarks(dir, name string) (*LandmarkFile, error) {
	path := filepath.Join(dir, name)
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	full := errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT)
	if err != nil && !full { // the methods of a nil file fail
		return nil, errs.Wrap(errs.IO, err, "open %s", path)
	}
	ctx, stop := context.WithCancel(context.Background())
	f := &LandmarkFile{Set: landmark.NewSet(), file: file, stop: stop, saved: make(chan struct{})}
	text, _ := os.ReadFile(path)
	for g, l := range decodeLandmarks(text) {
		f.Note(g, l)
	}
	go f.keepSaving(ctx)
	return f, nil
}

// encodeLandmarks returns two lines, a checksum and JSON.
func encodeLandmarks(all map[ids.Group]landmark.Landmark) []byte {
	text, _ := json.Marshal(all) // cannot fail for this type
	return WithChecksum(append(text, '\n'))
}

// decodeLandmarks returns nil if the file is damaged. It ignores what a longer version has left at the end.
func decodeLandmarks(file []byte) (all map[ids.Group]landmark.Landmark) {
	lines := bytes.SplitAfterN(file, []byte("\n"), 3)
	text, ok := CheckedText(bytes.Join(lines[:min(len(lines), 2)], nil))
	if !ok || json.Unmarshal(text, &all) != nil {
		return nil
	}
	return all
}

func (f *LandmarkFile) keepSaving(ctx context.Context) {
	defer close(f.saved)
	pause := minLandmarkPause
	progress := f.progress()
	for ctx.Err() == nil {
		select {
		case <-f.Changed():
			f.Save()
			tasks.Sleep(ctx, pause)
			before := progress
			progress = f.progress()
			pause = nextLandmarkPause(pause, progress-min(before, progress))
		case <-ctx.Done():
		}
	}
	f.Save()
}

// progress returns the sum of the versions in the set.
func (f *LandmarkFile) progress() (sum ids.Version) {
	for _, l := range f.All() {
		sum += l.Version
	}
	return sum
}

// Save writes the file at once.
func (f *LandmarkFile) Save() {
	f.saving.Lock()
	defer f.saving.Unlock()
	_, _ = f.file.WriteAt(encodeLandmarks(f.All()), 0)
}

// Clear empties the set and the file.
func (f *LandmarkFile) Clear() {
	for g := range f.All() {
		f.Forget(g)
	}
	f.Save()
}

// Close saves the set for the last time. It returns nil.
func (f *LandmarkFile) Close() error {
	f.stop()
	<-f.saved
	_ = f.file.Close()
	return nil
}

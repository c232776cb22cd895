package bench

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
)

func sharedBlocks(r *run) error { return r.writeInterleaved(mib, r.scaled(bigSize)) }

func sharedRecords(r *run) error { return r.writeInterleaved(page, r.scaled(3000)) }

// writeInterleaved writes one new file from two mounts at once, like two ranks of an MPI program. One mount
// writes the even pieces and the other mount the odd ones. Both then sync.
func (r *run) writeInterleaved(size, pieces int) (err error) {
	var files [2]*os.File
	for i := range files {
		files[i], err = os.OpenFile(filepath.Join(r.dir(i), fmt.Sprint("shared", size)), os.O_CREATE|os.O_RDWR, 0o600)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, files[i].Close()) }()
	}
	p := randomBytes(size)
	return r.time(pieces, func() error {
		return inParallel(len(files), func(i int) error {
			for piece := i; piece < pieces; piece += len(files) {
				if _, err := files[i].WriteAt(p, int64(piece)*int64(size)); err != nil {
					return err
				}
			}
			return files[i].Sync()
		})
	})
}

// followedLog appends lines to a file that tail -f follows on another mount. It measures the writer.
func followedLog(r *run) (err error) {
	f, err := os.OpenFile(filepath.Join(r.dir(0), "followed"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	line := fmt.Appendf(nil, "%099d\n", 0)
	appendLine := func(int) error {
		_, err := f.Write(line)
		return err
	}
	if err := errors.Join(appendLine(0), f.Sync()); err != nil {
		return err
	}
	tail := exec.Command("tail", "-f", filepath.Join(r.dir(1), "followed"))
	out, err := tail.StdoutPipe()
	if err == nil {
		err = tail.Start()
	}
	if err != nil {
		return err
	}
	defer func() {
		_ = tail.Process.Kill()
		_ = tail.Wait() // also ends the copy below
	}()
	if _, err := io.CopyN(io.Discard, out, int64(len(line))); err != nil {
		return fmt.Errorf("tail -f: %w", err)
	}
	go func() { _, _ = io.Copy(io.Discard, out) }()
	return r.timeEach(r.scaled(6000), appendLine)
}

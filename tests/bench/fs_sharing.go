package bench

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"
)

// These workloads measure how programs share one mount.

// streams is a set of threads, each of which keeps writing a large file of its own.
type streams struct {
	written atomic.Int64 // MiB
	stopped atomic.Bool
	threads sync.WaitGroup
	errs    []error
}

// startStreams starts some threads, and returns once they have written for a moment. They stop at maxBesideMiB.
func (r *run) startStreams(name string, threads int) *streams {
	s := &streams{errs: make([]error, threads)}
	files := make([]*os.File, threads)
	for i := range files {
		files[i], s.errs[i] = os.Create(filepath.Join(r.dir(0), fmt.Sprint(name, i)))
	}
	p := randomBytes(mib)
	for i, f := range files {
		s.threads.Go(func() {
			err := s.errs[i]
			if err != nil {
				return
			}
			for err == nil && !s.stopped.Load() && s.written.Load() < int64(r.scaled(maxBesideMiB)) {
				_, err = f.Write(p)
				s.written.Add(1)
			}
			s.errs[i] = errors.Join(err, f.Close())
		})
	}
	time.Sleep(time.Duration(min(r.scale, 1) * float64(time.Second)))
	return s
}

func (s *streams) stop() error {
	s.stopped.Store(true)
	s.threads.Wait()
	return errors.Join(s.errs...)
}

// besideLimit is how long tar may take beside a copy. The entries that it has made by then count.
const besideLimit = "5s"

// untarBesideCopy unpacks the source tree while a large file is being written through the same mount.
// If ofCopy is set, it measures the copy during that time, and otherwise tar.
func untarBesideCopy(ofCopy bool) func(*run) error {
	return func(r *run) error {
		archive, err := r.archive()
		if err != nil {
			return err
		}
		dir, err := os.MkdirTemp(r.dir(0), "beside")
		if err != nil {
			return err
		}
		names := filepath.Join(r.scratch, "names")
		copying := r.startStreams(filepath.Base(dir)+"-copy", 1)
		before := copying.written.Load()
		r.resetCPU()
		err = r.time(0, func() error {
			const script = `timeout "$0" tar -xvf "$1" >"$2"; status=$?; test $status = 0 -o $status = 124`
			return tool(dir, "sh", "-c", script, besideLimit, archive, names)
		})
		r.count = max(int(copying.written.Load()-before), 1)
		if !ofCopy {
			list, _ := os.ReadFile(names)
			r.count = bytes.Count(list, []byte("\n"))
		}
		return errors.Join(err, copying.stop())
	}
}

// mkdirBesideWriters makes one directory while 24 threads write through the same mount. It is meant for
// a slow link.
func mkdirBesideWriters(r *run) error {
	writers := r.startStreams("written", 24)
	err := r.timeEach(1, func(int) error { return os.Mkdir(filepath.Join(r.dir(0), "unrelated"), 0o700) })
	return errors.Join(err, writers.stop())
}

package bench

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"
)

const (
	smallFiles = 1000
	smallDirs  = 20
	threads    = 4
)

// smallPath returns the path of file i in the named set of small files, on the given mount.
func (r *run) smallPath(mount int, set string, i int) string {
	return filepath.Join(r.dir(mount), set, fmt.Sprintf("d%02d", i%smallDirs), fmt.Sprintf("file%05d", i))
}

func (r *run) makeSmallDirs(set string) error {
	for i := range smallDirs {
		if err := os.MkdirAll(filepath.Dir(r.smallPath(0, set, i)), 0o700); err != nil {
			return err
		}
	}
	return nil
}

// writeFile creates or truncates a file and writes p to it.
func writeFile(name string, p []byte) error {
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(p)
	return errors.Join(err, f.Close())
}

func createSerial(r *run) error {
	if err := r.makeSmallDirs("small"); err != nil {
		return err
	}
	p := randomBytes(page)
	return r.timeEach(r.scaled(smallFiles), func(i int) error { return writeFile(r.smallPath(0, "small", i), p) })
}

// createIsolated pauses before each file, for so long that no mount takes the files for a burst. The
// pauses do not count.
func createIsolated(r *run) error {
	const pause = 30 * time.Millisecond
	if err := r.makeSmallDirs("isolated"); err != nil {
		return err
	}
	p := randomBytes(page)
	for i := range r.scaled(smallFiles / 10) {
		time.Sleep(pause)
		if err := r.timeEach(1, func(int) error { return writeFile(r.smallPath(0, "isolated", i), p) }); err != nil {
			return err
		}
	}
	return nil
}

// inParallel calls fn(0) to fn(n-1) concurrently and joins their errors.
func inParallel(n int, fn func(k int) error) error {
	var wg sync.WaitGroup
	all := make([]error, n)
	for k := range all {
		wg.Go(func() { all[k] = fn(k) })
	}
	wg.Wait()
	return errors.Join(all...)
}

// timeThreads has each thread call fn for every file in a set of its own.
func (r *run) timeThreads(fn func(name string) error) error {
	perThread, each := r.scaled(smallFiles/2), make([]run, threads)
	err := r.time(threads*perThread, func() error {
		return inParallel(threads, func(k int) error {
			set := fmt.Sprint("small", k)
			return each[k].timeEach(perThread, func(i int) error { return fn(r.smallPath(0, set, i)) })
		})
	})
	for k := range each {
		r.latency.Merge(&each[k].latency)
	}
	return err
}

func createParallel(r *run) error {
	for k := range threads {
		if err := r.makeSmallDirs(fmt.Sprint("small", k)); err != nil {
			return err
		}
	}
	p := randomBytes(page)
	return r.timeThreads(func(name string) error { return writeFile(name, p) })
}

func renameParallel(r *run) error {
	return r.timeThreads(func(name string) error { return os.Rename(name, name+".new") })
}

func unlinkParallel(r *run) error {
	return r.timeThreads(func(name string) error { return os.Remove(name + ".new") })
}

func statAll(r *run) error {
	return r.timeEach(r.scaled(smallFiles), func(i int) error {
		_, err := os.Lstat(r.smallPath(0, "small", i))
		return err
	})
}

func (r *run) readAll(mount int, set string) error {
	p := make([]byte, 2*page)
	return r.timeEach(r.scaled(smallFiles), func(i int) error {
		f, err := os.Open(r.smallPath(mount, set, i))
		if err != nil {
			return err
		}
		n, err := f.Read(p)
		if err == nil && n != page {
			err = fmt.Errorf("%s has %d bytes, not %d", f.Name(), n, page)
		}
		return errors.Join(err, f.Close())
	})
}

func readSmall(r *run) error { return r.readAll(0, "small") }

// prepareSmall writes a set of small files through the first mount, outside of the measurement. It
// syncs their directories, so that the mount has nothing left to send.
func (r *run) prepareSmall(set string) error {
	if err := r.makeSmallDirs(set); err != nil {
		return err
	}
	p := randomBytes(page)
	for i := range r.scaled(smallFiles) {
		if err := writeFile(r.smallPath(0, set, i), p); err != nil {
			return err
		}
	}
	for i := range smallDirs {
		if err := tool(r.scratch, "sync", filepath.Dir(r.smallPath(0, set, i))); err != nil {
			return err
		}
	}
	r.resetCPU()
	return nil
}

// readSmallOther reads small files for the first time, through a mount that has not written them.
func readSmallOther(r *run) error {
	if err := r.prepareSmall("unread"); err != nil {
		return err
	}
	return r.readAll(1, "unread")
}

func (r *run) renameAll(set string) error {
	return r.timeEach(r.scaled(smallFiles), func(i int) error {
		name := r.smallPath(0, set, i)
		return os.Rename(name, name+".new")
	})
}

func renameSmall(r *run) error { return r.renameAll("small") }

// renameAfterRead renames small files that another mount has just read. That mount is idle by then.
func renameAfterRead(r *run) error {
	if err := r.prepareSmall("read"); err != nil {
		return err
	}
	unmeasured := run{target: r.target, scale: r.scale}
	if err := unmeasured.readAll(1, "read"); err != nil {
		return err
	}
	r.resetCPU()
	return r.renameAll("read")
}

func unlinkAll(r *run) error {
	return r.timeEach(r.scaled(smallFiles), func(i int) error { return os.Remove(r.smallPath(0, "small", i) + ".new") })
}

func mkdirAll(r *run) error {
	return r.timeEach(r.scaled(smallFiles), func(i int) error {
		return os.Mkdir(filepath.Join(r.dir(0), fmt.Sprintf("dir%05d", i)), 0o700)
	})
}

func rewrite(r *run) error {
	p, name := randomBytes(page), filepath.Join(r.dir(0), "rewritten")
	return r.timeEach(r.scaled(smallFiles), func(int) error { return writeFile(name, p) })
}

// shareDirectory has two mounts create, rename and stat files in one directory at once. It counts files.
func shareDirectory(r *run) error {
	if err := os.Mkdir(filepath.Join(r.dir(0), "shared"), 0o700); err != nil {
		return err
	}
	p, each := randomBytes(page), r.scaled(smallFiles/4)
	return r.time(2*each, func() error {
		return inParallel(2, func(mount int) (err error) {
			for i := 0; i < each && err == nil; i++ {
				name := filepath.Join(r.dir(mount), "shared", fmt.Sprintf("file%d-%05d", mount, i))
				if err = errors.Join(writeFile(name+".new", p), os.Rename(name+".new", name)); err == nil {
					_, err = os.Lstat(name)
				}
			}
			return err
		})
	})
}

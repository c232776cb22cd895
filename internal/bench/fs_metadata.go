package bench

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
)

const (
	smallFiles = 1000
	smallDirs  = 20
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

func createParallel(r *run) error {
	const threads = 4
	p, perThread, sets := randomBytes(page), r.scaled(smallFiles/2), make([]*run, threads)
	for k := range sets {
		sets[k] = &run{target: r.target, scale: r.scale}
		if err := r.makeSmallDirs(fmt.Sprint("small", k)); err != nil {
			return err
		}
	}
	return r.time(threads*perThread, func() error {
		var wg sync.WaitGroup
		all := make([]error, threads)
		for k, s := range sets {
			wg.Go(func() {
				all[k] = s.timeEach(perThread, func(i int) error {
					return writeFile(s.smallPath(0, fmt.Sprint("small", k), i), p)
				})
			})
		}
		wg.Wait()
		for _, s := range sets {
			r.latency.Merge(&s.latency)
		}
		return errors.Join(all...)
	})
}

func statAll(r *run) error {
	return r.timeEach(r.scaled(smallFiles), func(i int) error {
		_, err := os.Lstat(r.smallPath(0, "small", i))
		return err
	})
}

func (r *run) readAll(mount int) error {
	p := make([]byte, 2*page)
	return r.timeEach(r.scaled(smallFiles), func(i int) error {
		f, err := os.Open(r.smallPath(mount, "small", i))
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

func readSmall(r *run) error { return r.readAll(0) }

func readSmallOther(r *run) error { return r.readAll(1) }

func renameAll(r *run) error {
	return r.timeEach(r.scaled(smallFiles), func(i int) error {
		name := r.smallPath(0, "small", i)
		return os.Rename(name, name+".new")
	})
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

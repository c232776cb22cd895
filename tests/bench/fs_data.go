package bench

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"
)

const (
	mib  = 1 << 20
	page = 4096

	bigSize = 128 // size of the large file in MiB
)

func (r *run) bigPath(mount int) string { return filepath.Join(r.dir(mount), "big") }

// randomBytes returns n deterministic, incompressible bytes.
func randomBytes(n int) []byte {
	b := make([]byte, n)
	rng := rand.NewChaCha8([32]byte{1})
	_, _ = rng.Read(b)
	return b
}

// writeAndSync creates a file of the given size and syncs it.
func writeAndSync(name string, mebibytes int) error {
	f, err := os.Create(name)
	if err != nil {
		return err
	}
	p := randomBytes(mib)
	for range mebibytes {
		if _, err := f.Write(p); err != nil {
			return errors.Join(err, f.Close())
		}
	}
	return errors.Join(f.Sync(), f.Close())
}

func seqWrite(r *run) error {
	return r.time(r.fileSize, func() error { return writeAndSync(r.bigPath(0), r.fileSize) })
}

func (r *run) read(name string) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	p := make([]byte, mib)
	return r.time(r.fileSize, func() error {
		for range r.fileSize {
			if _, err := io.ReadFull(f, p); err != nil {
				return err
			}
		}
		return nil
	})
}

// seqReadCold reads the large file through a mount that has not written it. The writer's mount may
// keep the file in a cache of its own, which the kernel cannot drop.
func seqReadCold(r *run) error {
	if err := r.dropCache(r.bigPath(1)); err != nil {
		return err
	}
	return r.read(r.bigPath(1))
}

// seqReadWarm measures a cached read. It reads the file once beforehand, because the other target's
// cold read may have dropped the page cache.
func seqReadWarm(r *run) error {
	f, err := os.Open(r.bigPath(0))
	if err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, f)
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	r.resetCPU()
	return r.read(r.bigPath(0))
}

// dropCache drops all kernel caches if FS.Drop is set and that is permitted, and otherwise the
// cached pages of the named file.
func (r *run) dropCache(name string) error {
	if r.drop && dropKernelCaches() == nil {
		return nil
	}
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	return errors.Join(unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED), f.Close())
}

func dropKernelCaches() error {
	unix.Sync()
	return os.WriteFile("/proc/sys/vm/drop_caches", []byte("3"), 0)
}

// writeRandomPages overwrites n random pages of the large file. The callback runs after each write
// and counts toward its latency.
func (r *run) writeRandomPages(n int, after func(f *os.File) error) error {
	f, err := os.OpenFile(r.bigPath(0), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	p, rng, all := randomBytes(page), rand.New(rand.NewPCG(3, 4)), r.fileSize*mib/page
	err = r.timeEach(n, func(int) error {
		if _, err := f.WriteAt(p, int64(rng.IntN(all))*page); err != nil {
			return err
		}
		return after(f)
	})
	if err == nil {
		// The final sync counts toward the elapsed time, but not as an operation.
		err = r.time(0, f.Sync)
	}
	return errors.Join(err, f.Close())
}

func randomWriteSync(r *run) error { return r.writeRandomPages(r.scaled(1500), (*os.File).Sync) }

func randomWrite(r *run) error {
	return r.writeRandomPages(r.scaled(6000), func(*os.File) error { return nil })
}

// smallWrites writes a file one page at a time, like an application without its own buffering.
func smallWrites(r *run) error {
	f, err := os.Create(filepath.Join(r.dir(0), "pages"))
	if err != nil {
		return err
	}
	p := randomBytes(page)
	err = r.timeEach(r.scaled(6000), func(int) error { _, err := f.Write(p); return err })
	if err == nil {
		err = r.time(0, f.Sync)
	}
	return errors.Join(err, f.Close())
}

// overwriteRecord overwrites one page again and again, and syncs after every hundredth write.
func overwriteRecord(r *run) error {
	f, err := os.Create(filepath.Join(r.dir(0), "record"))
	if err != nil {
		return err
	}
	p := randomBytes(page)
	err = r.timeEach(r.scaled(6000), func(i int) error {
		binary.BigEndian.PutUint64(p, uint64(i))
		if _, err := f.WriteAt(p, 0); err != nil || i%100 != 99 {
			return err
		}
		return f.Sync()
	})
	return errors.Join(err, f.Close())
}

func appendSync(r *run) error {
	f, err := os.OpenFile(filepath.Join(r.dir(0), "log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	p := randomBytes(page)
	err = r.timeEach(r.scaled(1500), func(int) error {
		if _, err := f.Write(p); err != nil {
			return err
		}
		return f.Sync()
	})
	return errors.Join(err, f.Close())
}

// randomRead reads the large file through the last mount, which has not written it.
func randomRead(r *run) error {
	name := r.bigPath(len(r.mounts) - 1)
	if err := r.dropCache(name); err != nil {
		return err
	}
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	p, rng, all := make([]byte, page), rand.New(rand.NewPCG(5, 6)), r.fileSize*mib/page
	// Disable read-ahead, which offsets that happen to look sequential would trigger.
	err = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_RANDOM)
	if err == nil {
		err = r.timeEach(r.scaled(3000), func(int) error {
			_, err := f.ReadAt(p, int64(rng.IntN(all))*page)
			return err
		})
	}
	return errors.Join(err, f.Close())
}

// threeWriters writes three files concurrently, each through its own mount if there are enough.
func threeWriters(r *run) error {
	n := r.scaled(bigSize)
	return r.time(3*n, func() error {
		return inParallel(3, func(i int) error {
			return writeAndSync(filepath.Join(r.dir(i), fmt.Sprint("writer", i+1)), n)
		})
	})
}

// maxBesideMiB ends the large write. On a filesystem that starves the creates, it could otherwise
// fill the disk.
const maxBesideMiB = 2048

// createDuringLargeWrite creates small files while another mount keeps overwriting a large file.
func createDuringLargeWrite(r *run) error {
	big, err := os.Create(filepath.Join(r.dir(1), "beside"))
	if err != nil {
		return err
	}
	p, n, done := randomBytes(mib), int64(r.scaled(bigSize)), make(chan struct{})
	var writer sync.WaitGroup
	var writeErr error
	writer.Go(func() {
		for i := int64(0); writeErr == nil && i < maxBesideMiB; i++ {
			select {
			case <-done:
				return
			default:
				_, writeErr = big.WriteAt(p, i%n*mib)
			}
		}
	})
	small := randomBytes(page)
	err = r.timeEach(r.scaled(200), func(i int) error {
		return writeFile(filepath.Join(r.dir(0), fmt.Sprint("beside", i)), small)
	})
	close(done)
	writer.Wait()
	return errors.Join(err, writeErr, big.Close())
}

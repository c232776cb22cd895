package datadir

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/host/smallfile"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

const (
	movingSuffix = ".moving" // of the directory into which a replica is copied

	// The replica runs until a pass has copied less than finalBytes, or for maxPasses if writers keep up.
	finalBytes  = 128 << 20
	maxPasses   = 6
	copyPortion = 8 << 20 // synced at once, so that other syncs on the disk never wait behind much

	blockSize    = 4 << 10
	maxBadBlocks = 256 // in one replica; a disk with more has failed

	// settleTime exceeds the granularity of modification times on every filesystem.
	settleTime = 2 * time.Second
)

// Copy begins to move the replica of a group to another disk. It copies the files while the replica runs,
// and then again those that have changed, until few do. The caller then either stops the replica and calls
// finish with true, which copies the rest and assigns the replica to that disk, or calls it with false.
//
// The old directory stays as a leftover. A crash at any point leaves the replica complete on one of the disks.
func (s *Disks) Copy(ctx context.Context, g ids.Group, to ids.Disk) (finish func(commit bool) error, err error) {
	source := s.GroupDir(g)
	target := s.disk(to)
	if target == nil {
		return nil, errDiskRemoved
	}
	path := groupPath(target.dir, g)
	m := &mirror{from: source.Path, to: path + movingSuffix, root: target.dir, copied: map[string]fileStamp{}}
	m.keepFree = minReserve + 3*target.segmentSize()
	onBoth := func(fn func() error) error { // fn itself holds both, for as long as it is blocked on either
		usable, release := source.Disk.Hold()
		if usable == nil {
			return errDiskDown
		}
		return target.doWhile(usable, fn, release)
	}
	noteReceiving := func(delta int) {
		s.mu.Lock()
		defer s.mu.Unlock()
		target.receiving += delta
	}
	discard := func() {
		_ = target.do(func(string) error { return os.RemoveAll(m.to) }) // so does surveyGroups
		noteReceiving(-1)
	}
	noteReceiving(1)
	err = onBoth(func() error {
		err := os.RemoveAll(m.to)
		if err == nil { // or the other replicas on the target would run out of space for nothing
			err = NeedFree(m.root, sizeOfFiles(source.Segments())+sizeOfFiles(source.Index())+m.keepFree)
		}
		for pass, copied := 0, int64(finalBytes); err == nil && pass < maxPasses && copied >= finalBytes; pass++ {
			copied, err = m.update(ctx, false)
		}
		return err
	})
	if err != nil {
		discard()
		if errors.Is(err, errUnreadable) {
			source.Disk.Blame(err)
		}
		return nil, errs.Wrap(errs.KindOf(err), err, "copy the replica to %s", path)
	}
	return func(commit bool) error {
		if !commit {
			discard()
			return nil
		}
		err := onBoth(func() error {
			if _, err := m.update(context.Background(), true); err != nil {
				return err
			}
			if err := deleteDir(path); err != nil { // a leftover
				return err
			}
			return errors.Join(os.Rename(m.to, path), smallfile.SyncDir(filepath.Dir(path)))
		})
		if err == nil {
			s.noteCopy(to, g, true)
			err = s.setDisk(g, to, func(*diskTable) {})
		}
		if err != nil {
			discard()
			return errs.Wrap(errs.KindOf(err), err, "move the replica to %s", path)
		}
		noteReceiving(-1)
		_ = source.Disk.do(func(string) error { return retireCopy(source.Path) }) // in case the table is lost
		return nil
	}, nil
}

// A mirror keeps a copy of a replica's directory.
//
// A state transfer cannot take its place, because the sender of a transfer is a running replica. The only replica
// of a group must also leave a disk that is too full for the replica to start. A mirror only reads the files.
//
// A mirror copies a file again unless its inode, size and time of modification are as they were before the last
// copy. That finds every change to a table, which only grows, and to a segment, whose time package nvm sets
// once more when it is closed. The small files at the top are written in place, so it always copies them.
type mirror struct {
	from, to string
	root     string // of the disk of to
	keepFree int64  // bytes of that disk

	copied    map[string]fileStamp // by relative path; zero if the file may have changed unnoticed
	badBlocks int
}

type fileStamp struct {
	inode          uint64
	size, modified int64
}

// update makes one pass and syncs the copy. It returns the bytes that it has copied. Unless stopped is set,
// files may vanish meanwhile.
func (m *mirror) update(ctx context.Context, stopped bool) (bytes int64, _ error) {
	present := map[string]bool{}
	links := map[fileStamp]string{}
	for name, stamp := range m.copied {
		links[stamp] = name
	}
	var dirs []string
	err := filepath.WalkDir(m.from, func(path string, e fs.DirEntry, err error) error {
		name, _ := filepath.Rel(m.from, path) // cannot fail
		var info fs.FileInfo
		if err == nil {
			info, err = os.Stat(path)
		}
		switch {
		case err != nil:
		case name == receivingName: // the replica can fetch that again
			return fs.SkipDir
		case info.IsDir() && !e.IsDir():
			return errs.New(errs.NotSupported, "%s is a symbolic link", path)
		case info.IsDir():
			present[name] = true
			dirs = append(dirs, filepath.Join(m.to, name))
			return makeDirs(m.root, filepath.Join(m.to, name))
		default:
			var n int64
			n, err = m.updateFile(ctx, name, info, links)
			present[name] = err == nil
			bytes += n
		}
		if !stopped && errors.Is(err, fs.ErrNotExist) && name != "." {
			return nil
		}
		return err
	})
	if err == nil {
		err = m.prune(present)
	}
	for _, dir := range dirs {
		if err == nil {
			err = smallfile.SyncDir(dir)
		}
	}
	return bytes, err
}

// updateFile brings the copy of one file up to date. links has a current copy for some stamps: a checkpoint
// shares its tables with the index, and would otherwise double their size.
func (m *mirror) updateFile(
	ctx context.Context, name string, info fs.FileInfo, links map[fileStamp]string,
) (int64, error) {
	var stamp fileStamp
	if filepath.Dir(name) != "." && time.Since(info.ModTime()).Abs() > settleTime {
		stamp = fileStamp{info.Sys().(*syscall.Stat_t).Ino, info.Size(), info.ModTime().UnixNano()}
	}
	settled := stamp != fileStamp{}
	to := filepath.Join(m.to, name)
	if settled && m.copied[name] == stamp {
		return 0, nil
	}
	delete(m.copied, name)
	if err := os.RemoveAll(to); err != nil {
		return 0, err
	}
	var copied int64
	if twin := links[stamp]; !settled || m.copied[twin] != stamp || os.Link(filepath.Join(m.to, twin), to) != nil {
		if err := NeedFree(m.root, info.Size()+m.keepFree); err != nil {
			return 0, err
		}
		if err := m.copyFile(ctx, name, info.Size()); err != nil {
			return 0, err
		}
		copied = info.Size()
	}
	m.copied[name] = stamp
	links[stamp] = name
	return copied, nil
}

// prune removes what the copy has besides the names that are present.
func (m *mirror) prune(present map[string]bool) error {
	maps.DeleteFunc(m.copied, func(name string, _ fileStamp) bool { return !present[name] })
	return filepath.WalkDir(m.to, func(path string, e fs.DirEntry, err error) error {
		name, _ := filepath.Rel(m.to, path) // cannot fail
		if err != nil || present[name] {
			return err
		}
		if err := os.RemoveAll(path); err != nil || !e.IsDir() {
			return err
		}
		return fs.SkipDir
	})
}

// copyFile durably creates a copy of the first size bytes of a file.
func (m *mirror) copyFile(ctx context.Context, name string, size int64) (err error) {
	out, err := os.OpenFile(filepath.Join(m.to, name), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	if size == 0 { // closing Pebble's lock file would release the lock: see fcntl(2)
		return nil
	}
	in, err := os.Open(filepath.Join(m.from, name))
	if err != nil {
		return err
	}
	defer in.Close()
	buf := make([]byte, min(size, copyPortion))
	for off := int64(0); off < size && err == nil; off += copyPortion {
		var portion []byte
		if portion, err = m.read(in, name, buf[:min(size-off, copyPortion)], off); err == nil {
			_, err = out.Write(portion)
		}
		if err == nil {
			err = errors.Join(out.Sync(), ctx.Err())
		}
	}
	return err
}

// read returns the bytes of a file at an offset, which are fewer than len(buf) only at its end.
//
// A disk is often removed because it has a few bad blocks. read returns zeros for those if they are in a segment or a
// table. The replica then finds them by their checksums, and repairs them from its peers before the original is deleted.
func (m *mirror) read(in io.ReaderAt, name string, buf []byte, off int64) ([]byte, error) {
	n, err := in.ReadAt(buf, off)
	checksummed := filepath.Dir(name) == segmentsName || filepath.Ext(name) == ".sst"
	for errors.Is(err, unix.EIO) && checksummed && m.badBlocks < maxBadBlocks {
		end := min(len(buf), (n/blockSize+1)*blockSize)
		clear(buf[n:end])
		m.badBlocks++
		n, err = in.ReadAt(buf[end:], off+int64(end))
		n += end
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("%w: %w", errUnreadable, err)
	}
	return buf[:n], nil
}

var errUnreadable = errors.New("the original is unreadable")

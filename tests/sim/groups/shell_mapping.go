package groups

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// A mappedCopy is a sparse file that a command has filled through a mapping. The job then removes the source, while the
// file is still open.
type mappedCopy struct {
	descriptor
	k    *kernel
	path []string
	data []byte

	dirty   bool // the kernel has yet to begin the page-out
	written bool // the mount has answered every WRITE of the page-out

	// removal is the removal of the source, if the mount had to put the stores first. reason says why.
	removal *mutation
	reason  string
}

// A pageCache is the vfs.Kernel of a kernel. Its only pages are the dirty ones of mappings.
type pageCache struct {
	vfstest.Kernel
	mappable []*vfs.Handle // that are open
	copies   []*mappedCopy
}

// MayMap implements vfs.Kernel.
func (p *pageCache) MayMap() []*vfs.Handle { return slices.Clone(p.mappable) }

// PageOutUnderLock implements vfs.Kernel. No command truncates a mapped file.
func (p *pageCache) PageOutUnderLock(_ context.Context, files []*vfs.File, _ ids.Ino) error {
	for _, m := range p.copies {
		if slices.Contains(files, &m.File) {
			m.pageOut()
		}
	}
	return nil
}

func (p *pageCache) opened(h *vfs.Handle) {
	if h.MayMap() {
		p.mappable = append(p.mappable, h)
	}
}

func (p *pageCache) released(h *vfs.Handle) {
	p.mappable = slices.DeleteFunc(p.mappable, func(other *vfs.Handle) bool { return other == h })
}

// pageOutBytes is the length of a WRITE of mapped pages.
const pageOutBytes = 16 << 10

// pageOut writes the dirty pages, or waits for the task that does so. Like Linux, it goes on after a WRITE that fails.
func (m *mappedCopy) pageOut() {
	k := m.k
	if !m.dirty {
		k.await(func() bool { return m.written })
		return
	}
	m.dirty = false
	for off := 0; off < len(m.data); off += pageOutBytes {
		pages := m.data[off:min(off+pageOutBytes, len(m.data))]
		w := vfs.Write{Handle: m.handle, Off: int64(off), Data: bytes.Clone(pages), PageOut: true}
		err := k.serve(state.Origin{}, func(ctx *state.Caller) error { return k.fs.Write(ctx, w, nil) })
		k.y.note(k.id, "has written out %v from offset %d: %v", m.path, off, err)
		if state.KindOf(err) == errs.OverQuota {
			k.host.lostPages = true
		}
	}
	m.written = true
}

// copyThroughMapping stores into a new file through a mapping. The file stays open until the line ends.
func (c *child) copyThroughMapping() error {
	if c.release != nil {
		return nil
	}
	y := c.y
	m := &mappedCopy{k: c.k, path: []string{pick(c.rng, c.home, limitedDir), fmt.Sprint("mapped", c.rng.Uint32())}}
	m.data = bytes.Repeat([]byte{1}, pick(c.rng, 4<<10, 24<<10, 56<<10)) // the WRITEs merge; see maxWriteBytes
	source, err := c.createSource()
	if err != nil {
		return err
	}
	dir, err := c.lookup(m.path[0])
	if err != nil {
		return err
	}
	if m.descriptor, err = c.create(dir, m.path[1], unix.O_RDWR); err != nil {
		return err
	}
	err = c.truncate(m.descriptor, int64(len(m.data)))
	if err == nil { // or else the removal would look like a lost creation
		err = c.sync()
	}
	if err == nil { // the page faults
		_, err = c.readAll(m.descriptor)
	}
	if err != nil {
		return c.closeAfter(m.descriptor, err)
	}

	y.note(c.k.id, "job %d stores %d bytes into %v", c.shell.self.ID, len(m.data), m.path)
	m.dirty = true
	c.k.pages.copies = append(c.k.pages.copies, m)
	y.copies = append(y.copies, m)
	c.release = func() {
		m.pageOut()
		_ = c.close(m.descriptor)
	}
	if c.rng.IntN(3) == 0 { // munmap(2) waits for the WRITEs, but those return before the group has their pages
		y.beforeRareWrite(c.k)
		m.pageOut()
		return c.removeSource(source, m)
	}
	untilPageOut := y.delay(time.Second)
	c.k.spawn(func() {
		c.k.sleep(untilPageOut)
		m.pageOut()
	})
	y.afterWrite(c.k, 1)
	c.line = append(c.line, func(c *child) error { return c.removeSource(source, m) })
	return nil
}

// createSource creates a private file in the shell's home, and reads the file.
func (c *child) createSource() (*privateFile, error) {
	dir, err := c.lookup(c.home)
	if err != nil {
		return nil, err
	}
	source, err := c.touch(dir, []string{c.home})
	if err != nil {
		return nil, err
	}
	return source, c.lookAtPrivate(c.beginLook("a read"), c.cat, source, source.names)
}

// removeSource removes the source of a copy. A store has no place in the order of changes, so the removal may precede the
// page-out, unless the mount can tell that the pages are in danger.
func (c *child) removeSource(source *privateFile, m *mappedCopy) error {
	dir, err := c.lookup(source.dir...)
	if err != nil {
		return err
	}
	shardIsUp := func() bool { return !state.IsDown(c.k.store, c.k.store.DataShard(m.Ino)) }
	exceedsQuota := m.path[0] == limitedDir && uint64(len(m.data)) > c.y.quota.Bytes && shardIsUp()
	switch {
	case m.k != c.k:
		m.reason = "their mount had ended"
		c.y.unmountedPages++
	case m.written:
		m.reason = "the kernel had written them out"
	}
	step := len(source.history)
	err = c.moveIn(dir, source, "")
	if m.reason == "" && exceedsQuota && shardIsUp() {
		m.reason = "they exceed the quota"
		c.y.excessPages++
	}
	if m.reason != "" {
		m.removal = source.history[step].mutation
	}
	return err
}

// checkCopy checks that a copy is complete if its source is gone (GS59). The source must have its final verdict.
func (c *child) checkCopy(m *mappedCopy) error {
	if m.removal == nil || m.removal.final != present {
		return nil
	}
	data, err := c.cat(m.path...)
	if err == nil && !bytes.Equal(data, m.data) {
		fail("GS59: the stores into %v are lost, but %v has taken effect, although %s", m.path, m.removal, m.reason)
	}
	return err
}

package archive

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
)

const (
	// cachedPacks bounds a packCache to 1 GiB. A run uploads one shard after another, so the files of one directory may
	// be in as many packs as there are shards. With fewer packs than that, cp -r would download a pack for each file.
	cachedPacks = 256
	// failureMemory is how long readers of a pack get the error of a failed download, instead of a
	// new download. The kernel repeats a failed read, and each repetition would otherwise wait for
	// the target again.
	failureMemory = 2 * time.Second
	// directoryPatience is how long a reader waits for a pack in a directory.
	directoryPatience = 30 * time.Second
	// maxReported bounds the errors that a packCache remembers to have reported.
	maxReported = 4096
)

// A packCache downloads packs on demand, and keeps their contents in temporary files. It is safe for concurrent use.
type packCache struct {
	im        *Image
	ctx       context.Context // of the downloads, which outlast a reader that is interrupted
	cancel    context.CancelFunc
	downloads sync.WaitGroup
	slots     chan struct{} // has an element for each download that is under way

	mu       sync.Mutex
	entries  []*cachedPack // the least recently used first
	reported map[string]bool
	outage   error // why the target as a whole has failed, until a download succeeds
	outageAt time.Time
}

type cachedPack struct {
	number int
	users  int           // guarded by packCache.mu
	done   chan struct{} // closed when the fields below are set

	file   *os.File
	err    error
	failed time.Time
}

func newPackCache(im *Image) *packCache {
	c := &packCache{im: im, slots: make(chan struct{}, parallelPacks), reported: map[string]bool{}}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	im.chain.impatient = true
	return c
}

func (c *packCache) close() {
	c.cancel()
	c.downloads.Wait()
	c.shrink(0)
}

// read copies a fragment to p, from the first span that has it intact.
func (c *packCache) read(ctx context.Context, f fragment, p []byte) (err error) {
	for _, s := range f.spans {
		err = c.readSpan(ctx, f, s, p)
		if err == nil || errs.KindOf(err) == errs.Interrupted {
			break
		}
	}
	return err
}

func (c *packCache) readSpan(ctx context.Context, f fragment, s span, p []byte) error {
	e := c.acquire(s.blob.pack)
	defer c.release(e)
	select {
	case <-e.done:
	case <-ctx.Done():
		return tasks.Interrupted(ctx)
	}
	if e.err != nil {
		return e.err
	}
	// blobWith checks only the span. So read just the span from the file, and present it as a pack
	// of its own.
	extent := make([]byte, s.len)
	n, err := e.file.ReadAt(extent, int64(s.blob.off+s.off))
	if err != nil && err != io.EOF {
		return tempError(err)
	}
	excerpt := &pack{url: c.im.chain.Store.Location().URL(c.im.packs[e.number]), contents: extent[:n]}
	data, err := f.in(excerpt, span{blob: blob{len: s.len}, len: s.len, crc: s.crc})
	copy(p, data)
	return err
}

// acquire returns the entry of a pack, and starts its download if necessary. The caller must release the entry.
func (c *packCache) acquire(number int) *cachedPack {
	c.mu.Lock()
	defer c.mu.Unlock()
	var e *cachedPack
	if i := slices.IndexFunc(c.entries, func(e *cachedPack) bool { return e.number == number }); i >= 0 {
		e = c.entries[i]
		c.entries = slices.Delete(c.entries, i, i+1)
	}
	if e == nil || tasks.Closed(e.done) && e.err != nil && time.Since(e.failed) > failureMemory {
		e = &cachedPack{number: number, done: make(chan struct{})}
		c.downloads.Go(func() {
			e.file, e.err = c.download(number)
			e.failed = time.Now()
			close(e.done)
		})
	}
	e.users++
	c.entries = append(c.entries, e)
	return e
}

func (c *packCache) release(e *cachedPack) {
	c.mu.Lock()
	defer c.mu.Unlock()
	e.users--
}

// shrink drops the least recently used entries that are idle, until at most limit are left.
func (c *packCache) shrink(limit int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	surplus := len(c.entries) - limit
	c.entries = slices.DeleteFunc(c.entries, func(e *cachedPack) bool {
		if surplus <= 0 || e.users > 0 || !tasks.Closed(e.done) {
			return false
		}
		if e.file != nil {
			_ = e.file.Close() // nothing needs to be saved
		}
		surplus--
		return true
	})
}

func (c *packCache) download(number int) (*os.File, error) {
	asked := time.Now()
	c.slots <- struct{}{}
	defer func() { <-c.slots }()
	c.shrink(cachedPacks)
	// A hundred readers of a target that hangs must not wait for a hundred timeouts, one after another.
	if err := c.outageSince(asked); err != nil {
		return nil, err
	}
	p, err := c.fetch(number)
	if err := c.noteOutcome(err); err != nil {
		return nil, err
	}
	if p.damage != nil {
		return nil, p.damage
	}
	f, err := c.store(p.contents)
	if err != nil { // the cache itself may have filled the disk
		c.shrink(0)
		return c.store(p.contents)
	}
	return f, nil
}

func (c *packCache) fetch(number int) (*pack, error) {
	l := c.im.chain.Store.Location()
	// A bucket gives up by itself after 30 s without progress, so a slow link needs no deadline. A
	// directory would keep the reading program waiting for two minutes.
	if !l.IsDir() {
		return c.im.tryPack(c.ctx, number)
	}
	ctx, cancel := context.WithTimeout(c.ctx, directoryPatience)
	defer cancel()
	p, err := c.im.tryPack(ctx, number)
	if err != nil && ctx.Err() == context.DeadlineExceeded {
		err = errs.New(errs.Unavailable, "%s has not answered for %v", l.Target, directoryPatience)
	}
	return p, err
}

func (c *packCache) store(contents []byte) (*os.File, error) {
	f, err := createTemp(c.im.chain.TempDir)
	if err != nil {
		return nil, err
	}
	if _, err := f.Write(contents); err != nil {
		return nil, tempError(errors.Join(err, f.Close()))
	}
	return f, nil
}

// outageSince returns the error of the present outage, if a download has failed after t.
func (c *packCache) outageSince(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.outageAt.After(t) {
		return c.outage
	}
	return nil
}

// noteOutcome records how a download has ended, and returns the error for its readers. All downloads of one outage
// get the error of the first, so that the outage is reported once.
func (c *packCache) noteOutcome(err error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case err == nil && c.outage != nil:
		delete(c.reported, c.outage.Error())
		c.outage = nil
	case err != nil:
		c.outage = cmp.Or(c.outage, errs.Wrap(errs.Unavailable, err, "the target is not available"))
		c.outageAt = time.Now()
		return c.outage
	}
	return err
}

// isNews reports whether the caller is the first to ask about an error with that text. A damaged
// pack thus causes one warning, and not a warning for each read.
func (c *packCache) isNews(err error) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.reported[err.Error()] {
		return false
	}
	if len(c.reported) == maxReported {
		clear(c.reported)
	}
	c.reported[err.Error()] = true
	return true
}

package archive

import (
	"bytes"
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
)

const (
	// defaultCacheBytes is the default of Archive.CacheBytes. A run uploads one shard after another, so the files of
	// one directory may be in as many full packs as there are shards. With less room than that, cp -r would download a
	// pack for each file.
	defaultCacheBytes = 1 << 30
	// failureMemory is how long readers of a pack get the error of a failed download, instead of a
	// new download. The kernel repeats a failed read, and each repetition would otherwise wait for
	// the target again.
	failureMemory = 2 * time.Second
	// readPatience is the store.Policy.Patience of the downloads. It is shorter than that of a command,
	// because a program is blocked in read(2) meanwhile.
	readPatience = 30 * time.Second
	// maxReported bounds the errors that a packCache remembers to have reported.
	maxReported = 4096
)

// A packCache downloads packs, and keeps their contents on a shelf. It is safe for concurrent use.
//
// A reader that waits for a pack gets its bytes from the download itself, and not from the shelf.
// So a temporary directory that is full or fails makes reads slower, but fails none.
type packCache struct {
	im      *Image
	ctx     context.Context // of the downloads, which outlast a reader that is interrupted
	cancel  context.CancelFunc
	workers sync.WaitGroup
	warned  atomic.Bool // see warnOfShelf

	mu        sync.Mutex
	shelf     shelf
	downloads map[int]*download // by pack: those that are queued or under way, or have failed
	// The queues of the downloads that readers wait for, and of read-ahead. A download may be in
	// both, and stays in the second after it has begun.
	urgent, ahead []*download
	queuedBytes   int64 // of the downloads that have not ended
	window        window

	// unread has the packs that read-ahead has asked for, until a reader uses them or the shelf drops them.
	unread      map[int]bool
	unreadBytes int64

	reported map[string]bool
	outage   error // why the target as a whole has failed, until a download succeeds
	outageAt time.Time
}

type download struct {
	number   int
	asked    time.Time
	begun    bool
	requests []*request

	err    error
	failed time.Time
}

// A request asks for the bytes of a span.
type request struct {
	span span
	// isNew is set if the request has started the download of the pack, or is the first to use a
	// pack from read-ahead.
	isNew bool

	done chan struct{} // closed when the fields below are set; nil if they are set from the start
	data []byte        // not verified yet; short if the pack is
	err  error
}

func newPackCache(im *Image) *packCache {
	c := &packCache{im: im, downloads: map[int]*download{}, unread: map[int]bool{}, reported: map[string]bool{}}
	c.shelf.file = newBlockFile(im.chain.TempDir, cmp.Or(im.chain.CacheBytes, defaultCacheBytes))
	c.shelf.packs = map[int]*shelvedPack{}
	c.shelf.dropped = func(number int) { c.setUnread(number, false) }
	c.ctx, c.cancel = context.WithCancel(context.Background())
	a := *im.chain.Archive
	a.Store = store.WithPatience(a.Store, readPatience)
	im.chain.Archive = &a
	return c
}

func (c *packCache) close() {
	c.mu.Lock()
	c.cancel()
	c.mu.Unlock()
	c.workers.Wait()
	c.shelf.file.close()
}

// ask requests a span of a fragment. It does not wait for a download.
func (c *packCache) ask(f fragment, s span) *request {
	var fault error
	defer func() { c.warnOfShelf(fault) }()
	c.mu.Lock()
	defer c.mu.Unlock()
	number := s.blob.pack
	r := &request{span: s, isNew: c.unread[number]}
	c.setUnread(number, false)
	if f.skip+f.len == s.len {
		c.shelf.unwant(s)
	}
	r.data, fault = c.shelf.get(s)
	if r.data != nil {
		return r
	}
	d, isNew := c.downloadOf(number)
	if d.err != nil {
		r.err = d.err
		return r
	}
	if len(d.requests) == 0 && !d.begun {
		d.asked = time.Now()
		c.urgent = append(c.urgent, d)
	}
	r.isNew = r.isNew || isNew
	r.done = make(chan struct{})
	d.requests = append(d.requests, r)
	c.startDownloads()
	return r
}

// read copies a fragment to p, from the first span that has it intact. first must be the request for its first span.
func (c *packCache) read(ctx context.Context, f fragment, first *request, p []byte) error {
	err := c.await(ctx, f, first, p)
	for _, s := range f.spans[1:] {
		if err == nil || errs.KindOf(err) == errs.Interrupted {
			break
		}
		err = c.await(ctx, f, c.ask(f, s), p)
	}
	return err
}

func (c *packCache) await(ctx context.Context, f fragment, r *request, p []byte) error {
	if r.done != nil {
		select {
		case <-r.done:
		case <-ctx.Done():
			return tasks.Interrupted(ctx)
		case <-c.ctx.Done():
			return tasks.Interrupted(c.ctx)
		}
	}
	if r.err != nil {
		return r.err
	}
	// blobWith checks only the span. So present the span as a pack of its own.
	s := r.span
	excerpt := &pack{url: c.im.chain.Store.Location().URL(c.im.packs[s.blob.pack]), contents: r.data}
	data, err := f.in(excerpt, span{blob: blob{len: s.len}, len: s.len, crc: s.crc})
	copy(p, data)
	return err
}

// want tells the cache that a reader will need a span; see shelf.
func (c *packCache) want(s span) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.shelf.want(s)
}

// prefetch is like want, but also downloads the span once no reader waits for another download.
func (c *packCache) prefetch(s span) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.shelf.want(s)
	if c.shelf.has(s) {
		return
	}
	if d, isNew := c.downloadOf(s.blob.pack); isNew {
		c.setUnread(d.number, true)
		c.ahead = append(c.ahead, d)
		c.startDownloads()
	}
}

// cacheUsage is the state of a packCache, in bytes.
type cacheUsage struct {
	capacity int64
	used     int64 // including the downloads that have not ended
	unread   int64 // see packCache.unread
}

func (c *packCache) usage() cacheUsage {
	c.mu.Lock()
	defer c.mu.Unlock()
	return cacheUsage{
		capacity: int64(c.shelf.file.capacity()) * blockBytes,
		used:     int64(c.shelf.file.used())*blockBytes + c.queuedBytes,
		unread:   c.unreadBytes,
	}
}

func (c *packCache) setUnread(number int, unread bool) {
	switch {
	case unread && !c.unread[number]:
		c.unread[number] = true
		c.unreadBytes += c.im.packSizes[number]
	case !unread && c.unread[number]:
		delete(c.unread, number)
		c.unreadBytes -= c.im.packSizes[number]
	}
}

// downloadOf returns the download of a pack. The caller must queue a new one.
func (c *packCache) downloadOf(number int) (_ *download, isNew bool) {
	d := c.downloads[number]
	if d != nil && (d.err == nil || time.Since(d.failed) <= failureMemory) {
		return d, false
	}
	d = &download{number: number, asked: time.Now()}
	c.downloads[number] = d
	c.queuedBytes += c.im.packSizes[number]
	return d, true
}

// startDownloads starts as many of the queued downloads as the window has room for, the urgent ones first.
func (c *packCache) startDownloads() {
	for _, queue := range []*[]*download{&c.urgent, &c.ahead} {
		for len(*queue) > 0 && c.ctx.Err() == nil {
			d := (*queue)[0]
			if !d.begun {
				if !c.window.enter(c.im.packSizes[d.number]) {
					return
				}
				d.begun = true
				c.workers.Go(func() { c.run(d) })
			}
			*queue = (*queue)[1:]
		}
	}
}

// run downloads a pack, shelves it, and answers its requests.
func (c *packCache) run(d *download) {
	contents, err := c.download(d.number, d.asked)
	var fault error
	c.mu.Lock()
	if err == nil {
		delete(c.downloads, d.number)
		fault = c.shelf.put(d.number, contents)
	} else {
		d.err = err
		d.failed = time.Now()
		c.setUnread(d.number, false)
	}
	requests := d.requests
	d.requests = nil
	c.queuedBytes -= c.im.packSizes[d.number]
	c.window.leave(c.im.packSizes[d.number])
	c.startDownloads()
	c.mu.Unlock()

	c.warnOfShelf(fault)
	for _, r := range requests {
		// A slice would keep the whole pack in memory until the reader has all of its fragments.
		rest := contents[min(r.span.blob.off+r.span.off, len(contents)):]
		r.data = bytes.Clone(rest[:min(r.span.len, len(rest))])
		r.err = err
		close(r.done)
	}
}

// warnOfShelf reports the first error of the temporary file. err may be nil. The caller must not hold c.mu.
func (c *packCache) warnOfShelf(err error) {
	if err != nil && !c.warned.Swap(true) {
		c.im.chain.warn(errs.Wrap(errs.IO, err, "contents may be downloaded more than once"))
	}
}

// download returns the contents of a pack that was asked for at some time.
func (c *packCache) download(number int, asked time.Time) ([]byte, error) {
	// A hundred readers of a target that hangs must not wait for a hundred timeouts, one after another.
	if err := c.outageSince(asked); err != nil {
		return nil, err
	}
	p, err := c.fetch(number)
	if concernsOneObject(err) {
		return nil, err
	}
	if err := c.noteOutcome(err); err != nil {
		return nil, err
	}
	return p.contents, p.damage
}

func (c *packCache) fetch(number int) (*pack, error) {
	l := c.im.chain.Store.Location()
	// A bucket gives up by itself after 30 s without progress, so a slow link needs no deadline. A
	// directory would keep the reading program waiting for two minutes.
	if !l.IsDir() {
		return c.im.readPack(c.ctx, number)
	}
	ctx, cancel := context.WithTimeout(c.ctx, readPatience)
	defer cancel()
	p, err := c.im.readPack(ctx, number)
	if err != nil && ctx.Err() == context.DeadlineExceeded {
		name := c.im.packs[number]
		err = errs.New(errs.Unavailable, "%s has not answered for %v", l.URL(name), readPatience)
		err = c.im.chain.blame(c.ctx, name, err)
	}
	return p, err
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

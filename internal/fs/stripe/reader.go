package stripe

import (
	"context"
	"slices"
	"sort"
	"sync"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/router"
)

// cachedLayouts is the number of layouts that a Reader keeps. A sequential read needs one at a time.
const cachedLayouts = 64

// A Reader reads files, wherever their bytes are. It is safe for concurrent use.
type Reader struct {
	router   *router.Router
	willWait func(context.Context)

	mu      sync.Mutex
	layouts [cachedLayouts]cachedLayout
	next    int // the element of layouts to replace
}

type cachedLayout struct {
	ino    ids.Ino
	layout *contents.Layout
}

// NewReader returns a Reader. The router's Config.Query must serve a contents.Request. A read
// calls willWait with its context before it asks any shard but the file's home shard.
func NewReader(r *router.Router, willWait func(context.Context)) *Reader {
	return &Reader{router: r, willWait: willWait}
}

// Read fills p with a file's contents from offset off, and returns the number of bytes, which is less
// than len(p) only at the end of the file. state is a state of the file's home shard from the router.
//
// Read fails with errs.Lost if a chunk lacks bytes. Either a group has lost those bytes, or the state
// is no longer retained. As after any read, the caller must find out about retention itself.
func (r *Reader) Read(ctx context.Context, state index.Reader, ino ids.Ino, off int64, p []byte) (int, error) {
	if !r.isStriped(ino) {
		n, err := r.router.Query(ctx, state, contents.ReadRequest(ino, off), p)
		if errs.KindOf(err) != errs.CrossDevice {
			return n, err
		}
	}
	r.willWait(ctx)
	scope := index.NewScope(ctx)
	f := fileRead{r, scope, index.Bind(scope, state), ino}
	n, err := f.read(off, p)
	if kind := errs.KindOf(err); index.TimestampOf(state) == hlc.Latest && (kind == errs.Stale || kind == errs.Lost) {
		// The newest state may have changed between the requests, so choose one state.
		f.state, err = r.router.ReadLatest(scope, ids.ShardOf(ino, r.router.DataShards()))
		if err == nil {
			n, err = f.read(off, p)
		}
	}
	return n, index.Outcome(scope, err)
}

// isStriped reports whether a recent read of a file has found a remote extent.
func (r *Reader) isStriped(ino ids.Ino) bool {
	return r.find(func(c cachedLayout) bool { return c.ino == ino && len(c.layout.Remote) > 0 }) != nil
}

// find returns a cached layout that matches, or nil.
func (r *Reader) find(matches func(cachedLayout) bool) *contents.Layout {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range r.layouts {
		if c.layout != nil && matches(c) {
			return c.layout
		}
	}
	return nil
}

// remember caches a layout, in place of those that other versions of the file had.
func (r *Reader) remember(ino ids.Ino, layout *contents.Layout) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, c := range r.layouts {
		if c.ino == ino && c.layout.Ctime != layout.Ctime {
			r.layouts[i] = cachedLayout{}
		}
	}
	r.layouts[r.next] = cachedLayout{ino, layout}
	r.next = (r.next + 1) % cachedLayouts
}

// A fileRead is one call of Read.
type fileRead struct {
	*Reader
	ctx   index.Scope
	state index.Reader
	ino   ids.Ino
}

// read is Read for a file that has remote extents.
func (f fileRead) read(off int64, p []byte) (n int, err error) {
	for n < len(p) {
		at := off + int64(n)
		layout, err := f.layout(at, int64(len(p)-n))
		if err != nil {
			return 0, err
		}
		length := min(int64(len(p)-n), min(layout.To, layout.Size)-at)
		if length <= 0 {
			break
		}
		if err := f.readPart(layout, at, p[n:][:length]); err != nil {
			return 0, err
		}
		n += int(length)
		if at+length == layout.Size {
			break
		}
	}
	return n, nil
}

// layout returns a layout that includes offset off. Every change of a file's extents changes its Ctime,
// and the router usually has the file's attributes in its cache.
func (f fileRead) layout(off, length int64) (*contents.Layout, error) {
	attr, _ := contents.Stat(f.state, f.ino)
	cached := f.find(func(c cachedLayout) bool {
		return c.ino == f.ino && c.layout.Ctime == attr.Ctime && c.layout.From <= off && off < c.layout.To
	})
	if cached != nil && !attr.Lost {
		return cached, nil
	}
	buf := make([]byte, contents.MaxLayout)
	request := contents.Request{Kind: contents.ForLayout, Ino: f.ino, Off: off, Len: length}
	n, err := f.router.Query(f.ctx, f.state, request.Encode(), buf)
	if err != nil {
		return nil, err
	}
	layout, err := contents.DecodeLayout(buf[:n])
	if err != nil {
		return nil, err
	}
	f.remember(f.ino, &layout)
	return &layout, nil
}

// readPart fills p from offset off. The layout covers all of p, and the file does not end before p.
func (f fileRead) readPart(layout *contents.Layout, off int64, p []byte) error {
	pieces := clip(layout.Remote, off, off+int64(len(p)))
	if from, to := localSpan(pieces, off, off+int64(len(p))); from < to {
		request := contents.Request{Kind: contents.ForLocal, Ino: f.ino, Off: from, Ctime: layout.Ctime}
		if err := f.query(f.state, request, p[from-off:to-off]); err != nil {
			return err
		}
	}
	for len(pieces) > 0 {
		var here []contents.RemotePiece
		shard := pieces[0].Chunk.Shard
		pieces = slices.DeleteFunc(pieces, func(piece contents.RemotePiece) bool {
			if piece.Chunk.Shard == shard {
				here = append(here, piece)
			}
			return piece.Chunk.Shard == shard
		})
		if err := f.readPieces(here, off, p); err != nil {
			return err
		}
	}
	return nil
}

// clip returns a copy of the parts of pieces that lie in [from, to).
func clip(pieces []contents.RemotePiece, from, to int64) (clipped []contents.RemotePiece) {
	first := sort.Search(len(pieces), func(i int) bool { return pieces[i].FileOff+pieces[i].Len > from })
	for _, piece := range pieces[first:] {
		if piece.FileOff >= to {
			break
		}
		skip := max(from-piece.FileOff, 0)
		piece.FileOff += skip
		piece.Off += skip
		piece.Len = min(piece.Len-skip, to-piece.FileOff)
		clipped = append(clipped, piece)
	}
	return clipped
}

// localSpan narrows [from, to) by the pieces at both of its ends. The result has all bytes that are in no piece.
func localSpan(pieces []contents.RemotePiece, from, to int64) (int64, int64) {
	for _, piece := range pieces {
		if piece.FileOff == from {
			from += piece.Len
		}
	}
	for _, piece := range slices.Backward(pieces) {
		if piece.FileOff+piece.Len == to {
			to = piece.FileOff
		}
	}
	return from, to
}

// readPieces copies pieces that are in one shard to their places in p, which begins at offset off.
func (f fileRead) readPieces(pieces []contents.RemotePiece, off int64, p []byte) error {
	request := contents.Request{Kind: contents.ForChunks, Ino: f.ino}
	var total int64
	for _, piece := range pieces {
		request.Ranges = append(request.Ranges, piece.ChunkRange)
		total += piece.Len
	}
	first := pieces[0]
	if last := pieces[len(pieces)-1]; last.FileOff+last.Len-first.FileOff == total {
		return f.readChunks(request, p[first.FileOff-off:][:total])
	}
	buf := buffers.Get(int(total))
	defer buffers.Put(buf)
	if err := f.readChunks(request, buf); err != nil {
		return err
	}
	rest := buf
	for _, piece := range pieces {
		rest = rest[copy(p[piece.FileOff-off:][:piece.Len], rest):]
	}
	return nil
}

// readChunks serves a request for ranges of one shard.
//
// The newest state of the shard usually has the bytes, even for a read of history, and needs no barrier.
// If the file has replaced the bytes, the shard's history has them at the timestamp of the home shard's
// state (SP1).
func (f fileRead) readChunks(request contents.Request, p []byte) error {
	shard := request.Ranges[0].Chunk.Shard
	n, err := f.router.QueryImmutable(f.ctx, shard, request.Encode(), p)
	err = f.checkFilled(p, n, err)
	at := index.TimestampOf(f.state)
	if kind := errs.KindOf(err); kind != errs.Lost && kind != errs.Stale || at == hlc.Latest {
		return err
	}
	state, err := f.stateAt(f.ctx, shard, at)
	if err != nil {
		return err
	}
	return f.query(state, request, p)
}

// stateAt returns a state of a shard that has the bytes to which a home shard refers at a timestamp (SP1).
func (r *Reader) stateAt(ctx index.Scope, sub ids.Subgroup, at hlc.Timestamp) (index.Reader, error) {
	state, err := r.router.ReadAt(ctx, sub, at)
	if errs.KindOf(err) == errs.Future { // the shard's clock is behind, so the shard has deleted nothing since
		return r.router.ReadLatest(ctx, sub)
	}
	return state, err
}

// query serves a request that must fill all of p.
func (f fileRead) query(state index.Reader, request contents.Request, p []byte) error {
	n, err := f.router.Query(f.ctx, state, request.Encode(), p)
	return f.checkFilled(p, n, err)
}

// checkFilled returns the error of a query that has filled n bytes of p.
func (f fileRead) checkFilled(p []byte, n int, err error) error {
	if err == nil && n < len(p) {
		return errs.New(errs.Stale, "file %d has become shorter during the read", f.ino)
	}
	return err
}

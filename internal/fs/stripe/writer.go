package stripe

import (
	"sync"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards/router"
)

// Config configures a Writer.
type Config struct {
	Router *router.Router
	// Roomy returns the data shards of each group that should get new chunks. It must not block.
	Roomy     func() [][]ids.Subgroup
	Geometry  Geometry
	Scheduler *tasks.Scheduler // nil for the Go runtime
}

// A Writer decides which writes have their data stored in chunks, and stores that data. Package
// outbox has the writes meanwhile, and attaches the data afterwards. A Writer is safe for concurrent use.
type Writer struct {
	cfg    Config
	router *router.Router

	mu      sync.Mutex
	streams streams
}

// NewWriter returns a Writer. Its goroutines end when the router stops.
func NewWriter(cfg Config) *Writer { return &Writer{cfg: cfg, router: cfg.Router} }

// A Write describes a write to a file.
type Write struct {
	Ino   ids.Ino
	Quota ids.Quota
	Off   int64 // for an append, an estimate will do
	Len   int   // bytes
	// Buffered says that the program goes on before the write is delivered.
	Buffered bool
}

// A Piece is the data of one write on its way to a chunk. It is guarded by Writer.mu.
type Piece struct {
	home   ids.Subgroup
	off    int64 // Write.Off
	stream *stream
	data   []byte
	done   func(contents.ChunkRange) // see Store

	chunk    *chunk    // of the last attempt
	attempts int       // to store the data
	avoided  ids.Group // where the last attempt has failed
}

// Divert returns a Piece if the data of a write should go to a chunk, and nil if the data should go to
// the file's home shard. It must see each write once. Divert does not block.
func (w *Writer) Divert(write Write) *Piece {
	home := ids.ShardOf(write.Ino, w.router.DataShards())
	if write.Len == 0 || write.Len > contents.MaxAttachment || w.router.Err() != nil {
		return nil
	}
	s := w.plan(write, home)
	if s == nil {
		return nil
	}
	return &Piece{home: home, off: write.Off, stream: s}
}

// Store stores the data of a Piece, and calls done once the data is durable. done gets the zero range if
// no group takes the data, which must then go to the home shard. The data must not change until then.
// Store does not block, and may call done before it returns.
func (w *Writer) Store(p *Piece, data []byte, done func(contents.ChunkRange)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	p.data = data
	p.done = done
	w.storeLocked(p)
}

// Expired says that the home shard has refused the range of a Piece with errs.Expired. The caller must
// Store the Piece again.
func (w *Writer) Expired(p *Piece) {
	w.mu.Lock()
	defer w.mu.Unlock()
	p.chunk.failed = true
}

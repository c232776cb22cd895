package contents

import (
	"encoding/binary"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// A DataRange asks for len(P) bytes at offset Off in the data of the log record at LSN.
type DataRange = struct {
	LSN uint64
	Off int
	P   []byte
}

// ErrRemote, of kind errs.CrossDevice, is the error of a Read that meets a remote extent. The caller
// must then ask for the Layout, and read the chunks.
var ErrRemote = errs.New(errs.CrossDevice, "a part of the range is in a chunk")

var errChanged = errs.New(errs.Stale, "the file has changed during the read")

// Read fills p with a file's contents from offset off and returns the number of bytes, which is
// less than len(p) only at the end of the file. readData must fill all of its ranges, and may
// reorder them. It is called at most once, and not during a scan of r, so it may block. Read fails
// with ErrLost for a lost file, and with ErrRemote.
func Read(r index.Reader, ino ids.Ino, off int64, p []byte, readData func([]DataRange) error) (int, error) {
	return Request{Ino: ino, Off: off}.Serve(r, p, readData)
}

// ReadRequest encodes the Request for a Read.
func ReadRequest(ino ids.Ino, off int64) []byte { return Request{Ino: ino, Off: off}.Encode() }

// RequestKind says what a Request asks for.
type RequestKind byte

// The kinds of requests. All but ForContents need the data format Striping.
const (
	// ForContents asks the home shard for the bytes from Off on, as Read does.
	ForContents RequestKind = iota
	// ForLayout asks the home shard for the encoded Layout of Len bytes from Off on.
	ForLayout
	// ForLocal is like ForContents, but returns zeros for remote extents. It fails with errs.Stale
	// unless the file still has the Ctime of the Layout from which the caller knows those extents.
	ForLocal
	// ForChunks asks the shard of some chunks for the concatenation of Ranges. It fails with ErrMissing.
	ForChunks
)

// A Request is a read of a file that a replica is to make.
type Request struct {
	Ino  ids.Ino
	Off  int64
	Kind RequestKind

	Len    int64        // ForLayout
	Ctime  int64        // ForLocal
	Ranges []ChunkRange // ForChunks; at most MaxRanges
}

// Encode returns the input for DecodeRequest.
func (q Request) Encode() []byte {
	b := codec.AppendUvarints(make([]byte, 0, 48), uint64(q.Ino), uint64(q.Off))
	if q.Kind == ForContents {
		return b
	}
	b = codec.AppendUvarints(b, uint64(q.Kind), uint64(q.Len), uint64(q.Ctime), uint64(len(q.Ranges)))
	for _, r := range q.Ranges {
		b = r.append(b)
	}
	return b
}

// DecodeRequest parses a Request. It fails with errs.Invalid.
func DecodeRequest(b []byte) (Request, error) {
	d := decoder{Decoder: codec.NewDecoder(b)}
	q := Request{Ino: d.ino(), Off: d.size()}
	if d.Len() > 0 {
		q.Kind = RequestKind(d.limit(uint64(ForChunks)))
		q.Len = d.size()
		q.Ctime = d.size()
		q.Ranges = codec.List(d.Count(MaxRanges), d.chunkRange)
	}
	if !d.Done() {
		return Request{}, errs.New(errs.Invalid, "malformed read request")
	}
	return q, nil
}

// Serve answers the request from a state of a shard. It fills p, and returns the number of bytes.
// readData is as for Read.
func (q Request) Serve(r index.Reader, p []byte, readData func([]DataRange) error) (int, error) {
	if q.Kind == ForChunks {
		return q.serveChunks(r, p, readData)
	}
	a, _ := Stat(r, q.Ino)
	switch {
	case a.Lost:
		return 0, ErrLost
	case q.Kind == ForLayout:
		return q.serveLayout(r, &a, p)
	case q.Kind == ForLocal && a.Ctime != q.Ctime:
		return 0, errChanged
	}
	var list readList
	refused := false
	n := mapFile(r, q.Ino, &a, q.Off, int64(len(p)), func(piece Piece) bool {
		part := p[piece.FileOff-q.Off:][:piece.Len]
		switch {
		case piece.IsRemote() && q.Kind == ForContents:
			refused = true
		case piece.IsRemote(), piece.Hole:
			clear(part)
			list.adjacent = false
		default:
			list.add(piece, part)
		}
		return !refused
	})
	if refused {
		return 0, ErrRemote
	}
	if q.Kind == ForLocal && hasChanged(r, q.Ino, &a) {
		return 0, errChanged
	}
	return list.read(int(n), readData)
}

// hasChanged reports whether a file no longer has the attributes a, which can happen if r is the
// newest state of a replica. The extents that were read meanwhile may then be of different states.
func hasChanged(r index.Reader, ino ids.Ino, a *Attr) bool {
	now, _ := Stat(r, ino)
	return now.Ctime != a.Ctime
}

func (q Request) serveChunks(r index.Reader, p []byte, readData func([]DataRange) error) (int, error) {
	var list readList
	n := 0
	missing := false
	for _, span := range q.Ranges {
		if span.Len > int64(len(p)-n) {
			return 0, errs.New(errs.Invalid, "the ranges exceed the buffer of %d bytes", len(p))
		}
		MapChunk(r, q.Ino, span, func(piece Piece) bool {
			missing = piece.Hole
			list.add(piece, p[n:][:piece.Len])
			n += int(piece.Len)
			return !missing
		})
		if missing {
			return 0, ErrMissing
		}
	}
	return list.read(n, readData)
}

// A readList collects the log data for consecutive parts of a buffer.
type readList struct {
	ranges   []DataRange
	adjacent bool // the next part of the buffer follows that of the last range
}

func (l *readList) add(piece Piece, part []byte) {
	if l.adjacent {
		last := &l.ranges[len(l.ranges)-1]
		if piece.LSN == last.LSN && int(piece.Off) == last.Off+len(last.P) {
			last.P = last.P[:len(last.P)+len(part)]
			return
		}
	}
	if len(l.ranges) == cap(l.ranges) { // append grows a long slice too slowly
		l.ranges = slices.Grow(l.ranges, 3*len(l.ranges))
	}
	l.ranges = append(l.ranges, DataRange{LSN: piece.LSN, Off: int(piece.Off), P: part})
	l.adjacent = true
}

// read fills the buffer, and returns n or the error of readData.
func (l *readList) read(n int, readData func([]DataRange) error) (int, error) {
	if len(l.ranges) > 0 {
		if err := readData(l.ranges); err != nil {
			return 0, err
		}
	}
	return n, nil
}

// A Layout lists the remote extents in a part of a file. The other bytes of that part are in the
// home shard, or are holes.
type Layout struct {
	Ctime    int64 // Attr.Ctime, which changes whenever the remote extents do
	Size     int64 // of the file
	From, To int64 // the part; it may reach beyond Size
	Remote   []RemotePiece
}

// A RemotePiece is a range of a file whose bytes are in a chunk.
type RemotePiece struct {
	FileOff int64
	ChunkRange
}

const (
	// MaxLayout is the size of the buffer that a request ForLayout needs, in bytes.
	MaxLayout = 64 + 40*MaxRanges
	// layoutAhead is the number of pieces by which a Layout goes beyond the request, for the reads that follow.
	layoutAhead = 32
	// layoutPieces bounds the work for one Layout, in pieces of any kind.
	layoutPieces = 16 * MaxRanges
)

// serveLayout covers less than the request if that has more than MaxRanges remote pieces, or more than
// layoutPieces in all.
func (q Request) serveLayout(r index.Reader, a *Attr, p []byte) (int, error) {
	l := Layout{Ctime: a.Ctime, Size: a.Size, From: q.Off}
	ahead := 0
	pieces := 0
	l.To = q.Off + mapFile(r, q.Ino, a, q.Off, MaxSize, func(piece Piece) bool {
		if piece.IsRemote() {
			l.Remote = append(l.Remote, RemotePiece{piece.FileOff, piece.Remote()})
		}
		if piece.FileOff-q.Off >= q.Len {
			ahead++
		}
		pieces++
		return len(l.Remote) < MaxRanges && ahead < layoutAhead && pieces < layoutPieces
	})
	if l.To >= a.Size {
		l.To = MaxSize
	}
	if hasChanged(r, q.Ino, a) {
		return 0, errChanged
	}
	encoded := l.encode()
	if len(encoded) > len(p) {
		return 0, errs.New(errs.Invalid, "the layout exceeds the buffer of %d bytes", len(p))
	}
	return copy(p, encoded), nil
}

func (l *Layout) encode() []byte {
	b := codec.AppendUvarints(nil, uint64(l.Ctime), uint64(l.Size), uint64(l.From), uint64(l.To), uint64(len(l.Remote)))
	for _, piece := range l.Remote {
		b = piece.append(binary.AppendUvarint(b, uint64(piece.FileOff)))
	}
	return b
}

// DecodeLayout parses the answer to a request ForLayout. It fails with errs.Corrupt.
func DecodeLayout(b []byte) (Layout, error) {
	d := decoder{Decoder: codec.NewDecoder(b)}
	l := Layout{Ctime: d.size(), Size: d.size(), From: d.size(), To: d.size()}
	end := l.From
	l.Remote = codec.List(d.Count(MaxRanges), func() RemotePiece {
		piece := RemotePiece{FileOff: d.size(), ChunkRange: d.chunkRange()}
		d.Require(piece.FileOff >= end && piece.FileOff <= min(l.To, l.Size)-piece.Len)
		end = piece.FileOff + piece.Len
		return piece
	})
	if !d.Done() || l.From > l.To {
		return Layout{}, errs.New(errs.Corrupt, "malformed layout of %d bytes", len(b))
	}
	return l, nil
}

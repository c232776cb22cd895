package wire

import (
	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/versionlog/record"
)

// A Span selects one row or, if Key is a result of index.Family, all rows of that family.
type Span struct {
	Sub ids.Subgroup
	Key []byte

	// Query and Limit are for Fetch. Query is a request for Config.Query, which may fill up to
	// Limit bytes. Key must then select one row.
	Query []byte
	Limit int
}

const (
	// MaxSpans limits the spans of one request.
	MaxSpans = 2048
	// MaxFamilyRows is the number of rows in the largest family that Prefetch fetches.
	MaxFamilyRows = MaxPageRows
	// MaxFetchBytes limits the rows and the data in the answers to one Fetch.
	MaxFetchBytes = 1 << 20
)

// Fetched is the answer for one Span.
type Fetched struct {
	At   hlc.Timestamp // the rows are current from then on; 0 if they must not be cached
	Rows []group.Row
	Data []byte // of Span.Query; empty if the query has failed
}

// Request returns the request that reads a span at a timestamp.
func (s Span) Request(at hlc.Timestamp) Request {
	q := Request{Verb: VerbGet, Flags: FlagTracked, Sub: s.Sub, Key: s.Key, At: at}
	if s.IsFamily() {
		q.Verb = VerbScan
		q.End = index.FamilyEnd(s.Key)
		q.Limit = MaxFamilyRows
	}
	return q
}

// IsFamily reports whether the span selects all rows of a family.
func (s Span) IsFamily() bool { return len(index.Family(s.Key)) == len(s.Key) }

func appendSpans(b []byte, spans []Span) []byte {
	b = codec.AppendUvarints(b, uint64(len(spans)))
	for _, s := range spans {
		b = codec.AppendBytes(codec.AppendUvarints(b, uint64(s.Sub)), s.Key)
		b = codec.AppendUvarints(codec.AppendBytes(b, s.Query), uint64(s.Limit))
	}
	return b
}

func (d *decoder) spans(maxSub int) []Span {
	return codec.List(d.Count(MaxSpans), func() Span {
		s := Span{
			Sub: ids.Subgroup(d.upTo(uint64(maxSub))), Key: d.Bytes(record.MaxOp),
			Query: d.optional(record.MaxOp), Limit: int(d.upTo(MaxFetchBytes)),
		}
		d.Require(len(s.Key) > 0 && (s.Query == nil || !s.IsFamily()))
		return s
	})
}

package budget

import (
	"cmp"
	"context"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A Survey asks a replica of some data shards for the next part of a census.
type Survey struct {
	Shards []ids.Subgroup // all owned by one group, ascending
	Cutoff hlc.Timestamp  // that of the census
	Limit  int            // roughly the most inodes and steps in a part; at least 1

	// Where the previous part ended; zero at first.
	Done int     // number of finished shards
	Key  []byte  // in the history of the next one
	File ids.Ino `cbor:",omitempty"` // among the chunks of that shard, which come after its history
}

// A Part is some of the history in data shards. Nodes send it to each other.
type Part struct {
	Inodes    []InodePart
	Fragments map[ids.Quota]int64 // in the home shards; only in the last part
	Next      *Survey             // nil in the last part
}

// An InodePart is some of the history of one file's contents.
type InodePart struct {
	Ino                  ids.Ino
	Thinnable, Snapshots int64
	Changed              hlc.Timestamp
	Steps                [][2]int64             // timestamp and bytes
	Chunks               map[ids.Subgroup]int64 // the bytes that are in chunks, by their shards
	Fragments            int64                  // in chunks, whose shards do not know the file's quota
}

// Measure returns the part that s asks for. x is the index of the replica. names is a fixed state
// of the namespace, of which only retain.RetentionRows and retain.HorizonRows are used. It
// must be no older than the census, which would otherwise count history that is already thinned.
// Measure fails if ctx ends or the index fails.
func (s Survey) Measure(ctx context.Context, x *index.Index, names index.Reader, store Store) (Part, error) {
	c := newScanner(x, names, s.Cutoff)
	room := s.Limit
	for s.Done < len(s.Shards) && room > 0 && ctx.Err() == nil {
		sub := s.Shards[s.Done]
		if s.File == 0 {
			s.Key = c.scanShard(ctx, sub, s.Key, &room)
		}
		if s.Key != nil {
			break
		}
		s.File = c.scanChunks(ctx, store, sub, s.File, &room)
		if s.File == 0 {
			s.Done++
		}
	}
	part := Part{Next: &s}
	if s.Done == len(s.Shards) {
		part = Part{Fragments: c.countFragments(store, s.Shards)}
	}
	for _, n := range c.inodes {
		p := InodePart{
			Ino: n.ino, Thinnable: n.Thinnable, Snapshots: n.Snapshots, Changed: n.changed,
			Chunks: n.inChunks, Fragments: n.Fragments,
		}
		for _, s := range n.steps {
			p.Steps = append(p.Steps, [2]int64{int64(s.until), s.bytes})
		}
		part.Inodes = append(part.Inodes, p)
	}
	return part, cmp.Or(ctx.Err(), x.Err())
}

// Add adds a part to a census that is not finished. Calls must not overlap.
func (c *Census) Add(part Part) {
	for _, p := range part.Inodes {
		n := c.inode(p.Ino)
		n.Usage = n.plus(Usage{Thinnable: p.Thinnable, Snapshots: p.Snapshots})
		n.inShard = n.Total()
		for sub, bytes := range p.Chunks {
			n.addChunks(sub, bytes)
		}
		n.changed = max(n.changed, p.Changed)
		for _, s := range p.Steps {
			n.steps = append(n.steps, step{hlc.Timestamp(s[0]), s[1]})
		}
		n.steps = coarsen(n.steps, n.Thinnable/resolution)
		if p.Fragments > 0 {
			inode, _ := namespace.Stat(c.names, p.Ino)
			c.addFragments(inode.Quota, p.Fragments)
		}
	}
	for quota, bytes := range part.Fragments {
		c.addFragments(quota, bytes)
	}
}

func (c *Census) addFragments(quota ids.Quota, bytes int64) {
	if p := namespace.ProducerOf(c.names, quota, 0); p.Quota != 0 {
		c.Producers[p] = c.Producers[p].plus(Usage{Fragments: bytes})
	}
}

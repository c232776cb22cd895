package shipper

import (
	"bytes"
	"context"
	"iter"
	"math"
	"slices"

	"dfs/internal/backup/format"
	"dfs/internal/fs/contents"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/statemachine"
)

// standingKeys is the number of keys whose files a run looks up in the namespace with one request.
const standingKeys = 1024

// A selection decides which data a run uploads (BS1).
//
// An exclusion saves only data. The run uploads all rows, even the rows below excluded directories,
// so the backup always has a whole namespace. When a file leaves an excluded directory, the file
// arrives (standing.arrives), and the run need only add the data.
type selection struct {
	router  *router.Router
	replica *group.Replica
	chain   *Chain
	subs    []ids.Subgroup // of the run
	shards  int

	period    period                       // of the present span
	scopes    map[hlc.Timestamp]scopeReply // by period.After
	standings map[ids.Ino]standing         // for the present keys
}

// ask sends a request about the present period to the namespace. A Late reply fails the attempt;
// see witness.
func (s *selection) ask(ctx context.Context, q scopeRequest) (scopeReply, error) {
	q.Period = s.period
	reply, err := scopeMethod.CallNamespace(ctx, s.router, q)
	if err == nil && reply.Late {
		err = group.ErrTooLate
	}
	return reply, err
}

// learn asks the namespace for the standings of files, and adds them to s.standings.
func (s *selection) learn(ctx context.Context, files ...ids.Ino) error {
	if len(files) == 0 {
		return nil
	}
	reply, err := s.ask(ctx, scopeRequest{Files: files})
	for i, standing := range reply.Standings {
		s.standings[files[i]] = standing
	}
	return err
}

// eachKey calls add for the changed keys of a span, and for the extents of the files that arrive.
// Both kinds come in one ascending sequence, because a run records its progress as a key. So an
// attempt that fails in the middle of a large arriving tree resumes there.
//
// Only add may call arrives and wants, because s.standings covers just the present batch of keys.
func (s *selection) eachKey(
	ctx context.Context, sub ids.Subgroup, span Span, changed iter.Seq[[]byte], add func(key []byte) error,
) (err error) {
	s.period = period{Chain: s.chain.ID, After: span.UpTo, Cut: s.chain.Attempt}
	scope, known := s.scopes[span.UpTo]
	if !known && sub != ids.Namespace {
		scope, err = s.ask(ctx, scopeRequest{ArrivalsIn: s.subs})
		if err != nil {
			return err
		}
		s.scopes[span.UpTo] = scope
	}
	if arrivals := scope.Arrivals[sub]; len(arrivals) > 0 {
		changed = union(changed, s.keysOf(sub, span, contents.FirstExtentKey, arrivals))
	}
	if sub != ids.Namespace && len(scope.Everywhere) > 0 {
		changed = union(changed, s.keysOf(sub, span, contents.FirstChunkKey, s.withChunks(sub, span, scope.Everywhere)))
	}
	for keys := range batches(changed, standingKeys) {
		var files []ids.Ino
		for _, key := range keys {
			if s.selects(sub, key) {
				files = append(files, contents.Owner(key))
			}
		}
		s.standings = map[ids.Ino]standing{}
		err = s.learn(ctx, slices.Compact(files)...)
		for i := 0; i < len(keys) && err == nil; i++ {
			err = add(keys[i])
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// selects reports whether the data of a key depends on the standing of a file.
func (s *selection) selects(sub ids.Subgroup, key []byte) bool {
	return sub != ids.Namespace && contents.IsExtentKey(key) && s.scopes[s.period.After].Selective
}

// withChunks returns those of some ascending files that have or have had chunks in a shard. Few files do,
// so it goes from one such file to the next.
func (s *selection) withChunks(sub ids.Subgroup, span Span, files []ids.Ino) (found []ids.Ino) {
	end := contents.FirstChunkKey(math.MaxUint64)
	for len(files) > 0 {
		next := ids.Ino(math.MaxUint64)
		for key := range group.ChangedKeys(s.replica.Index, sub, contents.FirstChunkKey(files[0]), end, 0, span.UpTo) {
			next = contents.Owner(key)
			break
		}
		i, has := slices.BinarySearch(files, next)
		if has {
			found = append(found, next)
			i++
		}
		files = files[i:]
	}
	return found
}

// keysOf yields the keys of the present and past rows that some files have in a table, as far as those
// keys are in a span. firstKey returns the first key of a file in the table.
func (s *selection) keysOf(sub ids.Subgroup, span Span, firstKey func(ids.Ino) []byte, files []ids.Ino) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for _, ino := range files {
			from := slices.MaxFunc([][]byte{firstKey(ino), span.From}, bytes.Compare)
			for key := range group.ChangedKeys(s.replica.Index, sub, from, firstKey(ino+1), 0, span.UpTo) {
				if span.To != nil && bytes.Compare(key, span.To) >= 0 || !yield(key) {
					return
				}
			}
		}
	}
}

// arrives reports whether earlier runs may have uploaded versions of a key without data that the
// chain now needs.
func (s *selection) arrives(sub ids.Subgroup, key []byte) bool {
	return s.selects(sub, key) && s.standings[contents.Owner(key)].arrives(s.period)
}

// wants reports whether the chain needs the data of a row, and may lack that data.
//
// A new row can refer to old data: an overwrite splits an extent into pieces, and a reflink copy
// shares another file's data. Without exclusions, the chain already has such data, because the
// source extent was current or retained at the last cut (BS1).
//
// With exclusions, the same holds only for the pieces in a Settled file. A copy may come from an
// excluded file, whose data was never uploaded. The extent's origin, the file that first wrote the
// data, does not rule that out: the origin may have been copied into an excluded directory, and
// deleted before the chain began.
func (s *selection) wants(ctx context.Context, sub ids.Subgroup, row group.Row, id statemachine.DataID) (bool, error) {
	isNew := format.Written(id) > s.chain.Originals
	if !s.selects(sub, row.Key) {
		return isNew, nil
	}
	ino := contents.Owner(row.Key)
	if firstUse(row) >= s.standings[ino].Until {
		return false, nil
	}
	if isNew {
		return true, nil
	}
	if s.standings[ino].Settled && s.hasNoNewCopy(sub, row) {
		return false, nil
	}
	has, err := s.hasOriginal(ctx, row)
	return !has, err
}

// firstUse returns a timestamp before which no reader needs an extent. The parts of a chunk's extent that was
// split also serve the readers of earlier moments.
func firstUse(row group.Row) hlc.Timestamp {
	if e, err := contents.DecodeExtent(row.Key, row.Value); err == nil && e.Generation.IsChunk() {
		return min(row.Since, e.Stored())
	}
	return row.Since
}

// hasNoNewCopy reports whether the file or the chunk of an extent has certainly got no reflink copy in the period.
func (s *selection) hasNoNewCopy(sub ids.Subgroup, row group.Row) bool {
	if contents.IsChunkKey(row.Key) {
		e, err := contents.DecodeExtent(row.Key, row.Value)
		return err == nil && e.Generation.Chunk(sub).Expires() <= s.period.After
	}
	attr, exists := contents.Stat(s.replica.Index.At(sub, s.period.Cut), contents.Owner(row.Key))
	return exists && hlc.Timestamp(attr.Remapped) <= s.period.After
}

// hasOriginal reports whether the chain certainly has the data of an extent, because at the last
// cut an included file had that data. It looks only where cp --reflink takes the data from: in the
// file that first wrote the data, at the same offset. If hasOriginal misses the data, the run
// merely uploads it again.
func (s *selection) hasOriginal(ctx context.Context, row group.Row) (bool, error) {
	e, err := contents.DecodeExtent(row.Key, row.Value)
	if err != nil || e.Generation.IsChunk() { // a copy has its own offsets in its chunks
		return false, err
	}
	ino := e.Origin.Ino
	sub := ids.ShardOf(ino, s.shards)
	if s.period.After != s.chain.Cut || !slices.Contains(s.subs, sub) {
		return false, nil
	}
	then := s.replica.Index.At(sub, s.chain.Cut)
	attr, _ := contents.Stat(then, ino)
	key, value, found := then.Last(
		contents.ExtentKey(ino, attr.Generation, 0), contents.ExtentKey(ino, attr.Generation, e.FileOff+1))
	if !found {
		return false, nil
	}
	old, err := contents.DecodeExtent(key, value)
	sameWrite := old.Origin.Ino == ino && old.Origin.At == e.Origin.At
	covers := old.Origin.Off <= e.Origin.Off && old.Origin.Off+old.Len >= e.Origin.Off+e.Len
	if err != nil || !sameWrite || !covers || old.IsRemote() {
		return false, err
	}
	if _, known := s.standings[ino]; !known {
		err = s.learn(ctx, ino)
	}
	return s.standings[ino].Settled, err
}

// union merges two ascending sequences of keys.
func union(a, b iter.Seq[[]byte]) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		next, stop := iter.Pull(b)
		defer stop()
		other, more := next()
		for key := range a {
			for more && bytes.Compare(other, key) <= 0 {
				if !bytes.Equal(other, key) && !yield(other) {
					return
				}
				other, more = next()
			}
			if !yield(key) {
				return
			}
		}
		for more && yield(other) {
			other, more = next()
		}
	}
}

// batches yields the keys in slices of at most some size. Each slice is valid until the next.
func batches(keys iter.Seq[[]byte], size int) iter.Seq[[][]byte] {
	return func(yield func([][]byte) bool) {
		var batch [][]byte
		for key := range keys {
			if len(batch) == size {
				if !yield(batch) {
					return
				}
				batch = batch[:0]
			}
			batch = append(batch, key)
		}
		yield(batch)
	}
}

package shipper

import (
	"bytes"
	"cmp"
	"context"
	"iter"
	"maps"
	"slices"
	"time"

	"dfs/internal/backup/format"
	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/streams"
	"dfs/namespace/retain"
	"dfs/shards/group"
	"dfs/shards/statemachine"
)

const (
	// A part ends when it is full (Config.PartBytes), or has taken partTime. The run then records
	// its progress, so a failed attempt loses only a few seconds of work.
	partTime = 5 * time.Second
	// rowOverhead is about the memory of a row or a blob, without its key and value.
	rowOverhead = 64
)

// errRewound is the error of a run that finds that the cluster has lost changes since the chain
// began, as after the loss of a quorum. The chain may have the lost changes, and no later round
// would undo them. A restore would mix two histories, so a new chain must begin (BS3).
var errRewound = errs.New(errs.Lost, "the cluster has lost changes that the backup may have")

// A run uploads the subgroups of one replica up to the cut of an attempt.
type run struct {
	replica *group.Replica
	chain   *Chain // as of the beginning of the attempt
	to      format.Recipients
	capture *group.Capture
	dirty   map[ids.Subgroup]*group.DirtySet
	moves   map[ids.Subgroup]uint64 // group.Replica.LastMove before the cut
	upload  *uploader

	partBytes int // see Config
	// discardedBefore returns retain.DiscardedBefore of a state after the cut.
	discardedBefore func() (hlc.Timestamp, error)
	// purgedAt returns when all contents of a file were purged, or 0.
	purgedAt func(ids.Ino) (hlc.Timestamp, error)
	// record stores a report in the registry.
	record func(context.Context, Report) error

	throttle  throttle
	selection selection

	report  Report
	shipped shipped
	buf     []byte         // for the data of one row
	pack    *format.Writer // nil until the next pack has data

	part      format.Part
	partSize  int // of the rows, as for partBytes
	partBegan time.Time
	section   format.Section // not yet in part
}

// do uploads the subgroups of r.report. The cut must have passed, and the replica must have applied it.
func (r *run) do(ctx context.Context) error {
	defer func() {
		if r.pack != nil {
			r.upload.writers.give(r.pack)
		}
	}()
	r.partBegan = time.Now()
	for _, sub := range r.report.Subs {
		if err := r.addSubgroup(ctx, sub); err != nil {
			return err
		}
		r.report.Done++
	}
	return r.flush(ctx, nil)
}

func (r *run) addSubgroup(ctx context.Context, sub ids.Subgroup) error {
	x := r.replica.Index
	cut := r.report.Attempt
	lossKey := contents.LossKey()
	if sub == ids.Namespace {
		lossKey = retain.MissedKey()
		policy, retained := retain.Retained(x.At(sub, cut))
		r.report.Thinned = retained.From
		r.report.Window = policy.All
	}
	if since, lost := x.Since(sub, lossKey, hlc.Latest); lost && since > hlc.Timestamp(r.chain.ID) {
		return errRewound
	}
	changed := false
	for _, span := range r.chain.Spans(sub) {
		r.endSection()
		r.section = format.Section{Sub: sub, From: span.From, To: span.To, After: span.UpTo}
		keys, mayHaveChanged, err := r.keys(sub, span)
		if err != nil {
			return err
		}
		changed = changed || mayHaveChanged
		err = r.selection.eachKey(ctx, sub, span, keys, func(key []byte) error { return r.addKey(ctx, sub, key) })
		if err != nil {
			return err
		}
	}
	// The descriptions of streams have no history, so read their current values, and let the
	// capture set them back to the cut. Otherwise a description could refer to messages from after
	// the cut, which the round lacks.
	//
	// The unversioned rows of the namespace need no backup. They are locks and leases, which end
	// with the cluster's mounts.
	if changed && sub != ids.Namespace {
		rows := streams.Descriptions(x.At(sub, hlc.Latest))
		r.capture.Unversioned(sub, rows)
		r.section.Described = true
		for _, key := range slices.Sorted(maps.Keys(rows)) {
			r.section.Descriptions = append(r.section.Descriptions, format.Row{Key: []byte(key), Value: rows[key]})
			r.partSize += rowOverhead + len(key) + len(rows[key])
		}
	}
	return nil
}

// keys returns the keys of a span that the run must look at. It sets r.section.Listed if the reader
// must delete all other keys of the span. mayHaveChanged is false if no row of the subgroup can
// have changed.
func (r *run) keys(sub ids.Subgroup, s Span) (keys iter.Seq[[]byte], mayHaveChanged bool, _ error) {
	x := r.replica.Index
	if s.UpTo == 0 {
		return group.AllKeys(x, sub, s.From, s.To), true, nil
	}
	if dirty, ok := r.dirty[sub].Keys(s.UpTo); ok {
		mayHaveChanged = len(dirty) > 0
		return slices.Values(slices.DeleteFunc(dirty, func(key []byte) bool {
			return bytes.Compare(key, s.From) < 0 || s.To != nil && bytes.Compare(key, s.To) >= 0
		})), mayHaveChanged, nil
	}
	// Without a dirty set, ask the index which keys have changed. The index cannot name a key that
	// was deleted and then garbage-collected, and such a key would live on in the backup. So if the
	// cluster has discarded history since s.UpTo, the run lists all keys, and the reader deletes
	// the keys that are not listed.
	discarded, err := r.discardedBefore()
	r.section.Listed = discarded > s.UpTo
	if r.section.Listed {
		return group.AllKeys(x, sub, s.From, s.To), true, err
	}
	// The cluster collects the trimmed messages of streams whatever its retention, so ChangedKeys
	// may miss their deletion. That does no harm: streams.Restore deletes the rows that the
	// descriptions do not need.
	return group.ChangedKeys(x, sub, s.From, s.To, s.UpTo, r.report.Attempt), true, err
}

// addKey adds the versions of a key that the chain lacks, and ends the part if partIsDue.
func (r *run) addKey(ctx context.Context, sub ids.Subgroup, key []byte) error {
	if r.replica.Application().Unversioned(sub, key) {
		return nil
	}
	if r.selection.arrives(sub, key) {
		if err := r.addEarlierData(ctx, sub, key); err != nil {
			return err
		}
	}
	versions := group.Versions(r.replica.Index, sub, key, r.section.After, r.report.Attempt)
	if sub != ids.Namespace && streams.IsKey(key) {
		versions = last(versions) // nobody can read the history of a stream's rows
	}
	isRetention := sub == ids.Namespace && retain.IsRetentionKey(key)
	if isRetention && r.isIdleThinning(key) {
		versions = slices.Values([]group.Row{})
	}
	unchanged := true
	for row := range versions {
		if err := r.addRow(ctx, sub, row); err != nil {
			return err
		}
		unchanged = false
		r.report.Changed = r.report.Changed || !isRetention
		// One key can have too many versions for one part: the counters of a shard change with each
		// write. End the part, but record no progress yet. Progress is recorded by key, so the next
		// attempt would start at the key's first version again, and the chain would have versions
		// twice (BS2).
		if r.partSize >= 2*r.partBytes {
			if err := r.endPart(ctx, group.KeyAfter(key)); err != nil {
				return err
			}
		}
	}
	if unchanged && r.section.Listed {
		r.section.Unchanged = append(r.section.Unchanged, key)
		r.partSize += rowOverhead + len(key)
	}
	if r.partIsDue() {
		return r.flush(ctx, group.KeyAfter(key))
	}
	return cmp.Or(context.Cause(ctx), r.capture.Err())
}

// partIsDue reports whether to end the part. The first part of a run is small enough to fit into
// the upload buffers, so the run reads it without waiting for the store. A full disk may soon break
// each capture. With a slow store and a large first part, no attempt would then ever record
// progress.
func (r *run) partIsDue() bool {
	isFirst := r.report.Run.Parts == 0
	return r.partSize >= r.partBytes || time.Since(r.partBegan) >= partTime || isFirst && r.report.Run.Packs >= maxWriters/2
}

// last yields the last element of a sequence, if there is one.
func last[T any](all iter.Seq[T]) iter.Seq[T] {
	var found []T
	for v := range all {
		found = append(found[:0], v)
	}
	return slices.Values(found)
}

// addRow adds a version. It also adds the version's data, unless the chain already has the data.
func (r *run) addRow(ctx context.Context, sub ids.Subgroup, row group.Row) error {
	r.throttle.yield(ctx)
	if ref, id, ok := format.DataOf(sub, row.Key, row.Value, row.Since); ok {
		stored, err := r.addData(ctx, sub, row, ref, id)
		if err != nil {
			return err
		}
		row.Value = r.replica.Application().Relocate(sub, row.Key, row.Value, stored)
	}
	r.section.Rows = append(r.section.Rows,
		format.Row{Key: row.Key, Value: row.Value, Since: row.Since, Deleted: row.Deleted})
	r.partSize += rowOverhead + len(row.Key) + len(row.Value)
	return nil
}

// addBlob adds r.buf to the pack.
func (r *run) addBlob(ctx context.Context, id statemachine.DataID) (err error) {
	if r.pack != nil && r.pack.Len()+id.Len > r.upload.packBytes() {
		r.endPack(ctx)
	}
	run := &r.report.Run
	if r.pack == nil {
		if r.pack, err = r.upload.writers.take(ctx); err != nil {
			return err
		}
		r.pack.Begin(r.chain.ID.PackName(run.ID, run.Packs), r.to, format.PackBytes)
	}
	r.part.Blobs = append(r.part.Blobs,
		format.Blob{Write: id.Write, Off: id.Off, Len: id.Len, Pack: run.Packs, PackOff: r.pack.Append(r.buf)})
	r.partSize += rowOverhead
	run.Size += int64(id.Len)
	return nil
}

func (r *run) endPack(ctx context.Context) {
	run := &r.report.Run
	r.upload.send(ctx, r.pack, r.chain.ID.PackName(run.ID, run.Packs))
	r.pack = nil
	run.Packs++
}

func (r *run) endSection() {
	if s := r.section; len(s.Rows) > 0 || s.Listed || s.Described {
		r.part.Sections = append(r.part.Sections, s)
	}
	r.section = format.Section{}
}

// endPart starts the upload of the part and of its last pack. Unless next is nil, the present
// section continues in the next part with the key next.
func (r *run) endPart(ctx context.Context, next []byte) error {
	s := &r.section
	rest := format.Section{Sub: s.Sub, From: next, To: s.To, After: s.After, Listed: s.Listed}
	if next != nil {
		s.To = next
	}
	r.endSection()
	if next != nil {
		r.section = rest
	}
	if r.pack != nil {
		r.endPack(ctx)
	}
	if len(r.part.Sections)+len(r.part.Blobs) > 0 {
		w, err := r.upload.writers.take(ctx)
		if err != nil {
			return err
		}
		run := &r.report.Run
		rows := r.part.Encode()
		name := r.chain.ID.PartName(run.ID, run.Parts)
		w.Begin(name, r.to, len(rows))
		w.Append(rows)
		r.upload.send(ctx, w, format.Copies(name)...)
		run.Parts++
		run.Size += int64(len(rows))
	}
	r.part = format.Part{}
	r.partSize = 0
	return nil
}

// flush ends the part, waits for all uploads, and only then records the run's progress in the
// registry. A round therefore never lists an object that was not stored. next is as for endPart.
func (r *run) flush(ctx context.Context, next []byte) error {
	// Check before waiting for the uploads. The rows of this part are already read, so a capture
	// that breaks during a slow upload must not cost the part.
	if err := r.checkReads(); err != nil {
		return err
	}
	if err := r.endPart(ctx, next); err != nil {
		return err
	}
	if err := r.upload.wait(); err != nil {
		return err
	}
	r.report.End = next
	r.report.Run.Bytes = r.upload.bytes.Load()
	if err := r.record(ctx, r.report); err != nil {
		return err
	}
	for _, sub := range r.report.Subs[:r.report.Done] {
		r.dirty[sub].Forget(r.report.Attempt)
	}
	r.partBegan = time.Now()
	return nil
}

// checkReads fails if the run may have missed rows so far. Rows vanish without a read error if
// their subgroup moves away, or if the capture breaks and garbage collection goes ahead. LastMove
// also reveals a subgroup that has left and come back.
func (r *run) checkReads() error {
	for _, sub := range r.report.Subs {
		if r.replica.State(sub) != group.Owned || r.replica.LastMove(sub) != r.moves[sub] {
			return errs.New(errs.Stale, "subgroup %d is moving to or from group %d", sub, r.replica.ID)
		}
	}
	return cmp.Or(r.capture.Err(), r.replica.Index.Err())
}

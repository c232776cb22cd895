package shipper

import (
	"context"
	"fmt"
	"slices"

	"dfs/internal/backup/format"
	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/streams"
	"dfs/namespace/retain"
	"dfs/shards/group"
	"dfs/shards/remote"
	"dfs/shards/router"
	"dfs/shards/statemachine"
	"dfs/versionlog/record"
)

// addEarlierData adds the data for those versions of a key whose rows the chain already has.
// Earlier runs have left the data out if the file was in an excluded directory.
func (r *run) addEarlierData(ctx context.Context, sub ids.Subgroup, key []byte) error {
	for row := range group.Versions(r.replica.Index, sub, key, 0, r.section.After) {
		if ref, id, ok := format.DataOf(sub, row.Key, row.Value, row.Since); ok {
			if _, err := r.addData(ctx, sub, row, ref, id); err != nil {
				return err
			}
		}
	}
	return nil
}

// addData adds the data of a row if the selection wants that data. It returns the reference that the row has in the
// backup.
func (r *run) addData(
	ctx context.Context, sub ids.Subgroup, row group.Row, ref statemachine.DataRef, id statemachine.DataID,
) (stored statemachine.DataRef, _ error) {
	key := row.Key
	wanted, err := r.selection.wants(ctx, sub, row, id)
	if err != nil {
		return stored, err
	}
	read := func(lsn uint64, off int, p []byte) error { return r.replica.Engine.Data().ReadData(ctx, lsn, off, p) }
	stored.Len = ref.Len
	stored.Sum, err = r.replica.ExactSum(ref, read)
	if err == nil && wanted && r.shipped.add(id) {
		r.buf = slices.Grow(r.buf[:0], ref.Len)[:ref.Len]
		err = read(ref.LSN, ref.Off, r.buf)
		if err == nil && stored.Sum.Matches(r.buf) {
			return stored, r.addBlob(ctx, id)
		}
		// Another file may share this write and have the right bytes elsewhere in the log. That
		// file's row must still upload them.
		r.shipped.remove(id)
		if err == nil {
			return r.leaveOut(key, stored)
		}
	}
	if errs.KindOf(err) == errs.Stale || ref.LSN == record.Nowhere {
		return r.leaveOut(key, erased(ref))
	} else if err != nil {
		return stored, errs.Wrap(errs.KindOf(err), err, "read the data of group %d", r.replica.ID)
	}
	return stored, nil
}

// erased returns the reference of a row whose data is gone. The reference omits the checksum, from
// which one could guess short purged data such as a password.
func erased(ref statemachine.DataRef) statemachine.DataRef {
	return statemachine.DataRef{LSN: record.Nowhere, Len: ref.Len}
}

// leaveOut completes addData for data that is erased or fails its checksum. One corrupt file must
// not stop the backup of all others, so the run reports that file and goes on (BS7).
//
// A capture does not keep the data of a purged file. If the purge came after the cut, the backup
// would show a readable file at the cut, but lack its data. So the attempt fails, and the round
// continues with a cut after the purge.
//
// A reflink copy of the purged file may have been under way, and take effect after both the purge
// and the cut. The copy keeps the shared data alive. The next round would skip that data, because
// data written before a cut is normally in the chain. Report.Purged makes the next round upload it;
// see Chain.Originals.
func (r *run) leaveOut(key []byte, stored statemachine.DataRef) (statemachine.DataRef, error) {
	var owner string
	if streams.IsKey(key) {
		owner = fmt.Sprintf("the object or server %q", streams.IDOf(key).Name)
	} else {
		owner = fmt.Sprintf("the file with inode %d", contents.Owner(key))
		purged, err := r.purgedAt(contents.Owner(key))
		if purged > r.report.Attempt {
			err = errs.New(errs.Stale, "%s was purged after the cut", owner)
		}
		if purged != 0 || err != nil {
			r.report.Purged = true
			return erased(stored), err
		}
	}
	if stored.LSN != record.Nowhere && r.report.Corrupt == "" {
		r.report.Corrupt = fmt.Sprintf("data of %s fails its checksum in group %d, and was not uploaded; "+
			"a full backup helps only once the cluster has discarded that data", owner, r.replica.ID)
	}
	return stored, nil
}

// purgedMethod returns when all contents of a file were purged, or 0.
const purgedMethod remote.Method[ids.Ino, hlc.Timestamp] = "backup.purged"

func servePurged(ctx context.Context, r *group.Replica, ino ids.Ino) (at hlc.Timestamp, _ error) {
	if _, err := r.Engine.ReadLatest(ctx, ids.Namespace); err != nil {
		return 0, err
	}
	if retain.RulesOf(r.Index.At(ids.Namespace, hlc.Latest)).Purged(ino, hlc.Latest) {
		at, _ = r.Index.Since(ids.Namespace, retain.PurgedKey(ino), hlc.Latest)
	}
	return at, r.Index.Err()
}

// purgeFinder returns a function that calls purgedMethod, but only once for all extents of a purged file.
func purgeFinder(ctx context.Context, r *router.Router) func(ids.Ino) (hlc.Timestamp, error) {
	var last ids.Ino
	var at hlc.Timestamp
	return func(ino ids.Ino) (_ hlc.Timestamp, err error) {
		if ino != last || at == 0 {
			last = ino
			at, err = purgedMethod.CallNamespace(ctx, r, ino)
		}
		return at, err
	}
}

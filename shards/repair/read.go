package repair

import (
	"cmp"
	"context"
	"errors"

	"dfs/internal/leaf/errs"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// ReadData fills p with verified data of the record at lsn, starting at off. It repairs local
// data that is corrupt, and asks the peers for data that backfill has not obtained. It blocks while
// an absent replica may have the data. The errors are:
//   - errs.Corrupt, with the file and offset, if the local data cannot be repaired in place, or is
//     corrupt in a replica that is being rebuilt;
//   - errs.IO if the data is lost on all of its replicas;
//   - errs.Stale if it was garbage-collected; with versionlog.ErrErased, p has the tombstones and all other bytes;
//   - errs.Interrupted if ctx ends first.
func (r *Repairer) ReadData(ctx context.Context, lsn uint64, off int, p []byte) error {
	if read := r.read(versionlog.LSN(lsn), off, p); read != nil {
		return read.Wait(ctx)
	}
	return nil
}

// ReadRanges is like a ReadData for each range, but much faster for many small ones. It reorders
// ranges.
func (r *Repairer) ReadRanges(ctx context.Context, ranges []versionlog.DataRange) error {
	for _, rest := range r.ReadNearby(ranges) {
		if err := r.ReadData(ctx, rest.LSN, rest.Off, rest.P); err != nil {
			return err
		}
	}
	return nil
}

// ReadNearby is the part of ReadRanges that never waits for other nodes. It returns the ranges that
// remain for ReadData or ReadDataAsync.
func (r *Repairer) ReadNearby(ranges []versionlog.DataRange) (rest []versionlog.DataRange) {
	return r.cfg.Log.ReadMany(ranges)
}

// ReadDataAsync is like ReadData but does not wait for other nodes. p is valid after Wait.
func (r *Repairer) ReadDataAsync(lsn uint64, off int, p []byte) *DataRead {
	return cmp.Or(r.read(versionlog.LSN(lsn), off, p), &DataRead{})
}

// DataLen returns the bytes of data in a log record, or 0 if its metadata cannot be read.
func (r *Repairer) DataLen(lsn uint64) int64 {
	meta, err := r.cfg.Log.Metadata(versionlog.LSN(lsn))
	if err != nil {
		return 0
	}
	return int64(meta.DataLen())
}

// CompressedLen is versionlog.Log.CompressedLen. It does not look for a copy of a record that was
// logged without its data, because that would cost every record a read of the index.
func (r *Repairer) CompressedLen(lsn uint64) (bytes int64, ok bool) {
	return r.cfg.Log.CompressedLen(versionlog.LSN(lsn))
}

// DataInfo is versionlog.Log.DataInfo. It repairs nothing.
func (r *Repairer) DataInfo(lsn uint64) (record.DataInfo, error) {
	return r.cfg.Log.DataInfo(versionlog.LSN(lsn))
}

// A DataRead is the future of ReadDataAsync.
type DataRead struct {
	repairer *Repairer
	lsn      versionlog.LSN
	off      int
	p        []byte

	err    error   // the local failure
	repair *waiter // set if the local data is corrupt or missing
}

// read tries the local log and returns nil if the record there has the data. Otherwise it tries a
// local copy, and then asks the peers. Any goroutine may call it.
func (r *Repairer) read(lsn versionlog.LSN, off int, p []byte) *DataRead {
	err := r.cfg.Log.ReadData(lsn, off, p)
	if err == nil {
		return nil
	}
	d := &DataRead{repairer: r, lsn: lsn, off: off, p: p, err: err}
	if isMetadataOnly(err) {
		if at, ok := r.cfg.Copies.Find(lsn); ok {
			d.lsn = at
			d.err = r.cfg.Log.ReadData(at, off, p)
		}
	}
	switch {
	case errs.KindOf(d.err) == errs.Corrupt:
		// Once a repair has failed for good, the caller is better off asking another replica at once.
		if repair := r.repairAsync(d.lsn); !r.cfg.Rebuilding() {
			d.repair = repair
		}
	case isMetadataOnly(d.err):
		d.repair = r.repairAsync(d.lsn)
	}
	return d
}

// Ready reports whether Wait would return without waiting for other nodes.
func (d *DataRead) Ready() bool { return d.repair == nil || d.repair.isDone() }

// Wait completes the read, and fails like ReadData.
func (d *DataRead) Wait(ctx context.Context) error {
	r := d.repairer
	w := d.repair
	if w == nil {
		return d.err
	}
	r.cfg.Scheduler.Expect(ctx, d.Ready)
	err := w.wait(ctx, r.loop.Closed())
	switch kind := errs.KindOf(err); {
	case kind == errs.Stale, kind == errs.Interrupted:
		return err
	case isMetadataOnly(d.err) && !w.rewrites():
		return d.copyFromPeer(err)
	case err != nil:
		r.loop.Logger.Error("damaged data could not be repaired", "err", d.err, "reason", err)
		return d.err
	}
	r.loop.Logger.Warn("damaged data was repaired from another node", "err", d.err)
	return r.cfg.Log.ReadData(d.lsn, d.off, d.p)
}

// copyFromPeer completes a read of missing data, whose request to the peers has ended with err.
func (d *DataRead) copyFromPeer(err error) error {
	w := d.repair
	if err == errNoCopy {
		d.repairer.loop.Logger.Error("no replica has supplied the data; failing the read", "version", w.version)
		return errs.New(errs.IO, "read version %v: the data is lost on all replicas that have answered", w.version)
	}
	if err != nil {
		return err
	}
	copy(d.p, w.data[d.off:]) // also for ErrErased: a move needs the bytes beside the erased ones
	if erased := w.missing.Tombstone(); erased.In(w.data, d.off, d.off+len(d.p)) {
		return versionlog.ErrErased
	}
	return nil
}

// isMetadataOnly reports whether a read failed because the record was logged without its data.
func isMetadataOnly(err error) bool { return errors.As(err, new(*versionlog.MetadataOnlyError)) }

package shards

import (
	"cmp"
	"context"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/versionlog"
)

// ReadData fills p with verified data of the record at lsn, starting at off. It reads from a
// replica if the data is not stored locally, and repairs local data that is corrupt. It blocks
// while an absent replica may have the data. The errors are:
//   - errs.Corrupt, with the file and offset, if the local data cannot be repaired in place, or is
//     corrupt in a replica that is being rebuilt;
//   - errs.IO if the data is lost on all of its replicas;
//   - errs.Stale if it was garbage-collected;
//   - errs.Interrupted if ctx ends first.
func (n *Node) ReadData(ctx context.Context, lsn uint64, off int, p []byte) error {
	if read := n.remote.read(versionlog.LSN(lsn), off, p); read != nil {
		return read.Wait(ctx)
	}
	return nil
}

// A DataRange asks for len(P) bytes at offset Off in the data of the record at LSN.
type DataRange = versionlog.DataRange

// ReadRanges is like a ReadData for each range, but much faster for many small ones. It reorders
// ranges.
func (n *Node) ReadRanges(ctx context.Context, ranges []DataRange) error {
	for _, r := range n.ReadNearby(ranges) {
		if err := n.ReadData(ctx, r.LSN, r.Off, r.P); err != nil {
			return err
		}
	}
	return nil
}

// ReadNearby is the part of ReadRanges that never waits for other nodes. It returns the ranges that
// remain for ReadData or ReadDataAsync.
func (n *Node) ReadNearby(ranges []DataRange) (rest []DataRange) {
	return n.remote.log.ReadMany(ranges)
}

// ReadDataAsync is like ReadData but does not wait for other nodes. p is valid after Wait.
func (n *Node) ReadDataAsync(lsn uint64, off int, p []byte) *DataRead {
	return cmp.Or(n.remote.read(versionlog.LSN(lsn), off, p), &DataRead{})
}

// DataLen returns the bytes of data in a log record, or 0 if its metadata cannot be read.
func (n *Node) DataLen(lsn uint64) int64 {
	meta, err := n.log.Metadata(versionlog.LSN(lsn))
	if err != nil {
		return 0
	}
	return int64(meta.DataLen())
}

// A DataRead is the future of ReadDataAsync.
type DataRead struct {
	reader *remoteReader
	lsn    versionlog.LSN
	off    int
	p      []byte

	err    error         // the local failure
	repair *repairWaiter // set if the local data is corrupt
	chunks []*chunkRead  // set if the data is on other nodes
}

// read tries the local log and returns nil if the record there has the data. Otherwise it tries a
// local copy, and starts a repair or a remote read as needed. Any goroutine may call it.
func (r *remoteReader) read(lsn versionlog.LSN, off int, p []byte) *DataRead {
	err := r.log.ReadData(lsn, off, p)
	if err == nil {
		return nil
	}
	d := &DataRead{reader: r, lsn: lsn, off: off, p: p, err: err}
	if isMetadataOnly(err) {
		d.lsn, d.err = r.copies.readLocal(r.log, lsn, off, p)
	}
	switch {
	case errs.KindOf(d.err) == errs.Corrupt:
		// Once a repair has failed for good, the caller is better off asking another replica at once.
		if repair := r.repairer.repairAsync(d.lsn); !r.repairer.rebuilder.damaged() {
			d.repair = repair
		}
	case isMetadataOnly(d.err):
		d.chunks, d.err = r.readChunks(d.lsn, off, len(p))
	}
	return d
}

// Ready reports whether Wait would return without waiting for other nodes.
func (d *DataRead) Ready() bool {
	if d.repair != nil {
		return d.repair.isDone()
	}
	return !slices.ContainsFunc(d.chunks, func(c *chunkRead) bool { return !c.isDone() })
}

// Wait completes the read, and fails like ReadData.
func (d *DataRead) Wait(ctx context.Context) error {
	if d.repair != nil {
		return d.waitForRepair(ctx)
	}
	for i, c := range d.chunks {
		if err := c.wait(ctx, d.reader.stopped); err != nil {
			for _, c := range d.chunks[i:] {
				c.abandoned.Store(true)
			}
			return err
		}
		at := max(d.off, c.off)
		n := copy(d.p[at-d.off:], c.data[at-c.off:])
		if erased := c.meta.Tombstone(); erased.In(c.data, at-c.off, at-c.off+n) {
			return versionlog.ErrErased
		}
	}
	return d.err
}

func (d *DataRead) waitForRepair(ctx context.Context) error {
	r := d.reader
	err := d.repair.wait(ctx, r.stopped)
	if kind := errs.KindOf(err); kind == errs.Stale || kind == errs.Interrupted {
		return err
	}
	if err != nil {
		r.logger.Error("damaged data could not be repaired", "err", d.err, "reason", err)
		return d.err
	}
	r.logger.Warn("damaged data was repaired from another node", "err", d.err)
	return r.log.ReadData(d.lsn, d.off, d.p)
}

package shards

import (
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/multicast"
	"dfs/shards/internal/logmeta"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// parseCopies verifies the records in b against the local metadata in needed, and returns copies to
// append. Data that the source has reclaimed is not needed here either, and yields a copy that says
// so. On error, the copies made so far are still valid.
func parseCopies(needed map[ids.Version]record.Record, b []byte) (copies []record.Record, err error) {
	for len(b) > 0 {
		r, err := record.Parse(b)
		if err != nil {
			return copies, err
		}
		b = b[len(r):]
		h := r.Header()
		meta := needed[h.Version]
		duplicate := slices.ContainsFunc(copies, func(c record.Record) bool { return c.Header().Version == h.Version })
		if meta == nil || duplicate || r.MetadataOnly() && !r.Reclaimed() ||
			h.Kind != record.Op && h.Kind != record.Copy {
			return copies, errs.New(errs.Corrupt, "unexpected record %v in backfill response", h.Version)
		}
		if r.Reclaimed() {
			copies = append(copies, versionlog.ReclaimedCopyOf(meta))
			continue
		}
		c, err := versionlog.CopyOf(meta, r.Data())
		if err != nil {
			return copies, err
		}
		copies = append(copies, c)
	}
	return copies, nil
}

// appendCopies logs and indexes copies. After errs.NoSpace nothing has changed.
func (b *backfiller) appendCopies(copies []record.Record) error {
	if len(copies) == 0 {
		return nil
	}
	hasData := slices.ContainsFunc(copies, func(r record.Record) bool { return !r.MetadataOnly() })
	if hasData && !b.fetching.admitsData(b.cfg.Disk()) {
		return errs.New(errs.NoSpace, "no disk space for the data that this node lacks")
	}
	b.applier.log.ExpectErased()
	lsns, err := b.applier.append(copies)
	if err != nil {
		return errs.Wrap(errs.KindOf(err), err, "appending data to the log")
	}
	locations := make([]logmeta.Copy, len(copies))
	for i, r := range copies {
		of, err := versionlog.CopiedFrom(r)
		if err != nil {
			return err
		}
		locations[i] = logmeta.Copy{Of: of, At: lsns[i]}
	}
	b.copiesEnd = b.log.End()
	return b.applier.applyCopies(locations, b.copiesEnd)
}

// salvageFetched returns the deliveries of a trim that follow version last. The earlier ones were
// already fetched while this node caught up, but possibly without their data. It backfills that
// data from the rings, which may hold the only copy.
func (b *backfiller) salvageFetched(ds []multicast.Delivery, last ids.Version) ([]multicast.Delivery, error) {
	var copies []record.Record
	for len(ds) > 0 && ds[0].Record.Header().Version <= last {
		r := ds[0].Record
		ds = ds[1:]
		if r.DataLen() == 0 {
			continue
		}
		lsn, err := b.log.Find(r.Header().Version)
		if err != nil {
			return nil, errs.Wrap(errs.KindOf(err), err, "finding a fetched record")
		}
		meta, err := b.log.Metadata(lsn)
		if err != nil {
			return nil, errs.Wrap(errs.KindOf(err), err, "reading a fetched record")
		}
		if !b.missing.needsCopy(lsn, meta) {
			continue
		}
		c, err := versionlog.CopyOf(meta, r.Data())
		if err != nil {
			return nil, err
		}
		copies = append(copies, c)
	}
	if len(copies) == 0 {
		return ds, nil
	}
	if err := b.appendCopies(copies); err != nil {
		return nil, err
	}
	return ds, b.missing.tighten(b.fetching.validUpTo())
}

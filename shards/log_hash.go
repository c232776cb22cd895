package shards

import (
	"encoding/binary"
	"errors"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// A logPrefix identifies all operations of a log up to a position, by their running hash
// (record.Chain). Two logs with an equal prefix have the same operations up to there.
type logPrefix struct {
	position
	hash uint64
}

// logHashes maintains the running hash of the log. The index stores it for the last operation and
// for the start of each segment. The hash is thus computed from records that were intact when they
// were applied, and survives their corruption and their compaction.
type logHashes struct {
	log   metadataLog
	index *index.Index
}

func hashAtKey(v ids.Version) string {
	return metaHashAt + string(binary.BigEndian.AppendUint64(nil, uint64(v)))
}

// stored returns the hash under a meta key. Only that of an empty log can be absent.
func (h logHashes) stored(key string) uint64 {
	if words := getMeta(h.index, key, 1); words != nil {
		return words[0]
	}
	return 0
}

// extend returns the prefix that ends with r, the logged operation after p, which tx applies.
func (h logHashes) extend(tx *index.Tx, p logPrefix, r record.Record) logPrefix {
	next := positionOf(r.Header())
	if _, before := h.log.Locate(next.Version); before == p.Version { // r is the first of its segment
		setMeta(tx, hashAtKey(before), p.hash)
	}
	return logPrefix{next, r.Chain(p.hash)}
}

// upTo returns the longest prefix of applied that has no version after v. It reads the metadata of
// about one segment, and may run off the event loop. It fails with errs.Corrupt if that is damaged,
// and with errs.Stale if compaction has dropped it.
func (h logHashes) upTo(v ids.Version, applied logPrefix) (logPrefix, error) {
	if v >= applied.Version {
		return applied, nil
	}
	from, before := h.log.Locate(v)
	p := logPrefix{hash: h.stored(hashAtKey(before))}
	err := h.log.ScanMetadata(from, func(_ versionlog.LSN, r record.Record) error {
		if r.Kind() != record.Op {
			return nil
		}
		at := positionOf(r.Header())
		if at.Version <= v {
			p = logPrefix{at, r.Chain(p.hash)}
		}
		if at.Version >= v {
			return errStopScan
		}
		return nil
	})
	switch _, horizon := h.log.CompactionHorizon(); {
	case before < horizon:
		return logPrefix{}, errs.New(errs.Stale, "version %v was compacted away", v)
	case err != nil && !errors.Is(err, errStopScan):
		return logPrefix{}, err
	case p.Version == 0 && before > 0:
		return h.upTo(before, applied)
	}
	return p, h.index.Err()
}

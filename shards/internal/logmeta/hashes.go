package logmeta

import (
	"encoding/binary"
	"errors"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// A Prefix identifies all operations of a log up to a position, by their running hash
// (record.Chain). Two logs with an equal prefix have the same operations up to there.
type Prefix struct {
	wire.Position
	Hash uint64
}

// Hashes maintains the running hash of the log. The index stores it for the last operation and
// for the start of each segment. The hash is thus computed from records that were intact when they
// were applied, and survives their corruption and their compaction.
type Hashes struct {
	log   Log
	index *index.Index
}

// Log is the part of *versionlog.Log that Hashes reads.
type Log interface {
	ScanMetadata(from versionlog.LSN, fn func(versionlog.LSN, record.Record) error) error
	FindVersion(v ids.Version) (hlc.Timestamp, bool, error)
	Locate(v ids.Version) (versionlog.LSN, ids.Version)
	CompactionHorizon() (from versionlog.LSN, after ids.Version)
}

// NewHashes returns the hashes of a log that is applied to x.
func NewHashes(log Log, x *index.Index) Hashes { return Hashes{log, x} }

// Last returns the hash up to the last operation in the index.
func (h Hashes) Last() uint64 { return h.stored(KeyHash) }

var errStopScan = errors.New("scan stopped")

func hashAtKey(v ids.Version) string {
	return keyHashAt + string(binary.BigEndian.AppendUint64(nil, uint64(v)))
}

// stored returns the hash under a meta key. Only that of an empty log can be absent.
func (h Hashes) stored(key string) uint64 {
	if words := Get(h.index, key, 1); words != nil {
		return words[0]
	}
	return 0
}

// Extend returns the prefix that ends with r, the logged operation after p, which tx applies.
func (h Hashes) Extend(tx *index.Tx, p Prefix, r record.Record) Prefix {
	next := wire.PositionOf(r.Header())
	if _, before := h.log.Locate(next.Version); before == p.Version { // r is the first of its segment
		Set(tx, hashAtKey(before), p.Hash)
	}
	if next.Version.View() != p.Version.View() {
		noteNewView(tx, p.Position, next)
	}
	return Prefix{next, r.Chain(p.Hash)}
}

// UpTo returns the longest prefix of applied that has no version after v. It reads the metadata of
// about one segment, and may run off the event loop. It fails with errs.Corrupt if that is damaged,
// and with errs.Stale if compaction has dropped it.
func (h Hashes) UpTo(v ids.Version, applied Prefix) (Prefix, error) {
	if v >= applied.Version {
		return applied, nil
	}
	from, before := h.log.Locate(v)
	p := Prefix{Hash: h.stored(hashAtKey(before))}
	err := h.log.ScanMetadata(from, func(_ versionlog.LSN, r record.Record) error {
		if r.Kind() != record.Op {
			return nil
		}
		at := wire.PositionOf(r.Header())
		if at.Version <= v {
			p = Prefix{at, r.Chain(p.Hash)}
		}
		if at.Version >= v {
			return errStopScan
		}
		return nil
	})
	switch _, horizon := h.log.CompactionHorizon(); {
	case before < horizon:
		return Prefix{}, errs.New(errs.Stale, "version %v was compacted away", v)
	case err != nil && !errors.Is(err, errStopScan):
		return Prefix{}, err
	case p.Version == 0 && before > 0:
		return h.UpTo(before, applied)
	}
	return p, h.index.Err()
}

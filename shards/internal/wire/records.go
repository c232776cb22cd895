package wire

import (
	"dfs/internal/leaf/errs"
	"dfs/versionlog/record"
)

const (
	// PieceBytes is the approximate size of a FetchResp or a StateResp.
	PieceBytes = 1 << 20
	// MaxBackfill is the most versions that a BackfillReq may ask for.
	MaxBackfill = 512
)

// PositionOf returns the position of an operation.
func PositionOf(h record.Header) Position { return Position{Version: h.Version, Time: h.Timestamp} }

// ParseFetched splits FetchResp.Records into operations. It verifies their checksums and subgroups,
// and that versions and timestamps increase strictly from after.
func ParseFetched(b []byte, after Position, subgroups int) ([]record.Record, error) {
	var recs []record.Record
	for len(b) > 0 {
		r, err := record.Parse(b)
		if err != nil {
			return nil, err
		}
		if err := r.VerifyData(); err != nil {
			return nil, err
		}
		h := r.Header()
		if h.Kind != record.Op || h.Version <= after.Version || h.Timestamp <= after.Time {
			return nil, errs.New(errs.Corrupt, "fetched record %v is not an operation after %v", PositionOf(h), after)
		}
		if int(h.Subgroup) >= subgroups {
			return nil, errs.New(errs.Corrupt, "fetched version %v has unknown subgroup %d", h.Version, h.Subgroup)
		}
		after = PositionOf(h)
		recs = append(recs, r)
		b = b[len(r):]
	}
	return recs, nil
}

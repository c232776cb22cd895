package logmeta

import (
	"math"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
)

// compactedLog has dropped all its records.
type compactedLog struct{ Log }

func (compactedLog) FindVersion(ids.Version) (hlc.Timestamp, bool, error) { return 0, false, nil }
func (compactedLog) CompactionHorizon() (versionlog.LSN, ids.Version)     { return 0, math.MaxUint64 }

// The history has view 1 from time 10 to 20 with 5 operations, and view 3 since time 50.
func TestLandmarksAfterCompaction(t *testing.T) {
	at := func(view ids.ViewID, seq uint64, time hlc.Timestamp) wire.Position {
		return wire.Position{Version: ids.MakeVersion(view, seq), Time: time}
	}
	x := index.New(index.NewMem(), index.Config{})
	tx := x.Begin()
	noteNewView(tx, wire.Position{}, at(1, 1, 10))
	noteNewView(tx, at(1, 5, 20), at(3, 1, 50))
	if err := tx.Commit(); err != nil {
		t.Fatal(err)
	}
	for position, want := range map[wire.Position]bool{
		{}: false, at(1, 1, 10): false, at(1, 5, 20): false, at(3, 7, 60): false,
		at(1, 6, 19): true, // the view went on after the snapshot
		at(1, 5, 21): true, // likewise, and the snapshot lacked an unsynced tail
		at(2, 1, 30): true, // the view had operations only before the rollback
		at(3, 1, 40): true, // the number of the view was used again
	} {
		if got := NewHashes(compactedLog{}, x).Lacks(landmark.Landmark(position)); got != want {
			t.Errorf("%+v: lacks is %v", position, got)
		}
	}
}

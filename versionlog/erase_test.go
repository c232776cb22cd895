package versionlog

import (
	"bytes"
	"errors"
	"testing"

	"dfs/nvm/nvmtest"
	"dfs/versionlog/record"
)

// L10: with exact ranges, compaction erases all that is dead, also in a segment that is compacted.
func TestCompactErasesRanges(t *testing.T) {
	const size = 3*record.BlockSize + 100
	l, r := open(t, nvmtest.NewCrashableDir()), noise(1, size)
	lsn := l.mustAppend(t, r)[0]
	if err := l.Seal(0); err != nil {
		t.Fatal(err)
	}
	l.mustSync(t)
	for _, step := range []struct{ live, dead []Range }{
		{[]Range{{0, 50}, {70, size}}, []Range{{50, 70}}},
		{[]Range{{0, 40}, {90, size - 100}}, []Range{{40, 90}, {size - 100, size}}},
		{[]Range{{20, 40}, {9000, 9001}}, []Range{{0, 20}, {40, 9000}, {9001, size}}},
	} {
		opts := allBut()
		opts.Force, opts.LiveRanges = true, func(LSN) ([]Range, bool) { return step.live, true }
		before, _ := l.HasDeadData(0, opts)
		compactAll(t, l, opts)
		if after, err := l.HasDeadData(0, opts); !before || after {
			t.Errorf("%v: dead data before: %t, after: %t, %v", step.live, before, after, err)
		}
		for _, live := range step.live {
			p := make([]byte, live.To-live.From)
			if err := l.ReadData(lsn, live.From, p); err != nil || !bytes.Equal(p, r.Data()[live.From:live.To]) {
				t.Errorf("live range %v: %v", live, err)
			}
		}
		for _, dead := range step.dead {
			for _, at := range []int{dead.From, dead.To - 8} {
				p := make([]byte, 8)
				if err := l.ReadData(lsn, at, p); !errors.Is(err, ErrErased) || bytes.Equal(p, r.Data()[at:at+8]) {
					t.Errorf("dead range %v: read %x at %d: %v", dead, p, at, err)
				}
			}
		}
	}
}

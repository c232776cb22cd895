package versionlog

import (
	"errors"
	"math/rand/v2"
	"slices"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/nvm/nvmtest"
	"dfs/tests/testenv"
	"dfs/versionlog/record"
)

// RepairGap rebuilds a gap from another replica's records, which may omit data that is still on
// disk. It rejects records that do not fill the gap exactly.
func TestRepairGap(t *testing.T) {
	refused := 0
	defer func() {
		if refused > 4 {
			t.Errorf("%d repairs were rejected, want at most 4", refused)
		}
	}()
	for seed := range testenv.Seeds(t, 0, 100) {
		rng := rand.New(rand.NewPCG(seed, 7))
		dir := nvmtest.NewCrashableDir()
		l := open(t, dir)
		var all []record.Record
		var metadataOnly []bool // how each record is stored locally
		var lsns []LSN
		for i := 1; l.End() < 2*testSize+testSize/2; i++ {
			r := rec(i, []int{0, 10, 100, 5000, 20000}[rng.IntN(5)])
			all, metadataOnly = append(all, r), append(metadataOnly, r.DataLen() > 0 && rng.IntN(8) == 0)
			if metadataOnly[i-1] {
				r = r.WithoutData()
			}
			lsns = append(lsns, l.mustAppend(t, r)...)
		}
		l.mustSync(t)

		// Corrupt one byte of metadata, or a whole sector except for the segment header.
		hit := lsns[rng.IntN(len(lsns))]
		from, to, sectorLost := l.offset(hit), l.offset(hit)+1, rng.IntN(2) == 0
		if sectorLost {
			from = max(headerSize, from/sector*sector)
			to = (from/sector + 1) * sector
		}
		for off := from; off < to; off++ {
			dir.FlipBits(segmentName(l.number(hit)), off, 0x55)
		}
		seen, repaired := 0, 0
		check := func(lsn LSN, r record.Record) error {
			seen = max(seen, slices.Index(lsns, lsn)+1)
			i := slices.Index(lsns, lsn)
			want := all[i]
			// At the end of a segment, a metadata-only record may gain its data if that fits.
			if string(r.Op()) != string(want.Op()) || !r.SameData(want) ||
				r.Header().Version != want.Header().Version ||
				r.MetadataOnly() && !metadataOnly[i] || !r.MetadataOnly() && string(r.Data()) != string(want.Data()) {
				t.Fatalf("seed %d: version %v differs after the repair", seed, want.Header().Version)
			}
			return nil
		}
		for err := l.Scan(0, check); err != nil; err = l.Scan(0, check) {
			var corruption *CorruptionError
			if !errors.As(err, &corruption) || repaired > 3 {
				t.Fatalf("seed %d: %v", seed, err)
			}
			repaired++
			if !corruption.InMetadata { // the preceding record's data extends into the sector
				if err := l.Repair(corruption.LSN, all[slices.Index(lsns, corruption.LSN)]); err != nil {
					t.Fatalf("seed %d: %v", seed, err)
				}
				continue
			}
			g, err := l.Gap(corruption.LSN)
			if err != nil || g.From != corruption.LSN || g.From > hit || g.To <= hit {
				t.Fatalf("seed %d: the gap around %d is %+v, %v", seed, hit, g, err)
			}
			var with []record.Record
			for i, r := range all {
				if v := r.Header().Version; v > g.After && v <= g.Last {
					if metadataOnly[i] || !sectorLost && rng.IntN(2) == 0 {
						r = r.WithoutData()
					}
					with = append(with, r)
				}
			}
			if err := l.RepairGap(g, append(with, rec(len(all)+1, 0)), nil); errs.KindOf(err) != errs.Corrupt &&
				g.To != l.start(l.number(hit)+1) {
				t.Errorf("seed %d: repair with an extra record: got %v, want errs.Corrupt", seed, err)
			}
			err = l.RepairGap(g, with, nil)
			if errs.KindOf(err) == errs.Corrupt && len(with) > 1 && g.To == l.start(l.number(hit)+1) {
				refused++ // the layout at the end of a segment is ambiguous
				break
			}
			if err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
		}
		if _, err := l.Gap(hit); err == nil {
			continue
		}
		if seen != len(all) || repaired == 0 {
			t.Fatalf("seed %d: %d of %d records are read after %d repairs", seed, seen, len(all), repaired)
		}
		if _, err := l.Gap(hit); errs.KindOf(err) != errs.NotFound {
			t.Errorf("seed %d: Gap after the repair: got %v, want errs.NotFound", seed, err)
		}
		_ = l.Close()
		_ = open(t, dir.Crash(rand.New(nvmtest.DurableOnly{}))).Scan(0, check) // the repair is durable
	}
}

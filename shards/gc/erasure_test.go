package gc

import (
	"testing"

	"dfs/shards/statemachine"
	"dfs/tests/testenv"
	"dfs/versionlog"
)

// With too little memory for all references, successive runs still know each record's bytes exactly.
func TestExactRefs(t *testing.T) {
	const records, size = 100, 16
	rng := testenv.Rand(t)
	var refs []statemachine.DataRef
	var want [records][size]bool
	for range 300 {
		ref := statemachine.DataRef{LSN: rng.Uint64N(records), Off: rng.IntN(size - 3), Len: 1 + rng.IntN(3)}
		refs = append(refs, ref)
		for i := range ref.Len {
			want[ref.LSN][ref.Off+i] = true
		}
	}
	for lsn := versionlog.LSN(0); lsn < records; {
		x := newExactRefs(lsn, 32)
		for _, ref := range refs {
			x.add(ref)
		}
		x.merge()
		if _, known := x.ranges(x.to); known || len(x.refs) > 32 || x.to <= lsn {
			t.Fatalf("%d references for LSNs %d to %d", len(x.refs), lsn, x.to)
		}
		for ; lsn < min(x.to, records); lsn++ {
			var got [size]bool
			live, known := x.ranges(lsn)
			for _, r := range live {
				for i := r.From; i < r.To; i++ {
					got[i] = true
				}
			}
			if !known || got != want[lsn] {
				t.Fatalf("record %d has %v, want %v", lsn, live, want[lsn])
			}
		}
	}
}

package locks

import (
	"maps"
	"slices"

	"dfs/internal/index"
	"dfs/namespace/internal/table"
)

// Check verifies the lock records and the wait records that index them.
func Check(r index.Reader, report func(format string, args ...any)) {
	waits := map[string]bool{}
	from, to := table.Range(table.Lock)
	r.Scan(from, to, func(k, v []byte) bool {
		ino := table.KeyIno(k)
		f, err := decodeLocks(v)
		if err != nil {
			report("T6: locks of inode %d: %v", ino, err)
			return true
		}
		if len(f.held)+len(f.waiting) == 0 {
			report("T6: inode %d has an empty lock record", ino)
		}
		for i := range f.held {
			if h := f.firstConflict(&f.held[i]); h != nil {
				report("T7: inode %d: %+v and %+v are both held", ino, *h, f.held[i])
			}
		}
		for i := range f.waiting {
			w := &f.waiting[i]
			if f.firstConflict(&w.Lock) == nil {
				report("T7: inode %d: waiter %+v conflicts with no held lock", ino, *w)
			}
			if w.detect {
				waits[string(waitKey(w.Owner, ino))] = true
			}
		}
		return true
	})
	from, to = table.Range(table.Wait)
	r.Scan(from, to, func(k, _ []byte) bool {
		if !waits[string(k)] {
			report("T6: stale wait record for owner %x and inode %d", k[1:17], waitIno(k))
		}
		delete(waits, string(k))
		return true
	})
	for _, k := range slices.Sorted(maps.Keys(waits)) {
		report("T6: missing wait record for owner %x and inode %d", k[1:17], waitIno([]byte(k)))
	}
}

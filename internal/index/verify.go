package index

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"

	"dfs/internal/errs"
	"dfs/nvm"
)

// Verify reads about budget bytes of the store's tables from the disk, past its caches, and checks
// their checksums. from is 0, or the result next of the previous call. Verify reports damage as
// errs.Corrupt, naming the file. Unlike a read that meets the same damage, it leaves the store running.
func (p *Pebble) Verify(from uint64, budget int64) (next uint64, done bool, err error) {
	tables, err := p.disk.tables()
	for _, number := range slices.Sorted(maps.Keys(tables)) {
		if number < from {
			continue
		}
		if budget <= 0 {
			return number, false, nil
		}
		t := tables[number]
		budget -= int64(t.Size)
		name := p.disk.fs.PathJoin(p.disk.dir, t.BackingSSTNum.String()+tableSuffix)
		if damage := p.disk.verifyTable(name); damage != nil {
			live, err := p.disk.tables()
			if _, ok := live[number]; ok || err != nil { // otherwise a compaction has deleted it
				return from, false, errs.Wrap(nvm.KindOfRead(damage), damage, "verify %s", name)
			}
		}
	}
	return 0, err == nil, err
}

// tables returns the current tables by number.
func (kv *pebbleKV) tables() (map[uint64]pebble.SSTableInfo, error) {
	levels, err := kv.db.SSTables()
	if err != nil {
		return nil, wrapPebbleError(err, "list the tables of the index")
	}
	tables := map[uint64]pebble.SSTableInfo{}
	for _, t := range slices.Concat(levels...) {
		tables[uint64(t.BackingSSTNum)] = t
	}
	return tables, nil
}

func (kv *pebbleKV) verifyTable(name string) error {
	f, err := kv.fs.Open(name)
	if err != nil {
		return err
	}
	file, err := sstable.NewSimpleReadable(f)
	if err != nil {
		return errors.Join(err, f.Close())
	}
	var options pebble.Options
	options.EnsureDefaults()
	table, err := sstable.NewReader(context.Background(), file, options.MakeReaderOptions())
	if err != nil {
		return errors.Join(err, file.Close())
	}
	return errors.Join(table.ValidateBlockChecksums(), table.Close())
}

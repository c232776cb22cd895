package index

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"maps"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/record"
	"github.com/cockroachdb/pebble/v2/sstable"

	"dfs/internal/leaf/errs"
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
		name := p.disk.tablePath(t)
		if damage := p.disk.verifyTable(name); damage != nil && p.disk.isLive(number) {
			return from, false, errs.Wrap(nvm.KindOfRead(damage), damage, "verify %s", name)
		}
	}
	return 0, err == nil, err
}

// CheckFiles fails with errs.Corrupt if the store's directory or one of its files has been removed. If
// verify is set, it also reads the files that Verify does not: the manifest and the options. Like Verify,
// it leaves the store running.
func (p *Pebble) CheckFiles(verify bool) error {
	kv := p.disk
	if kv.opened != nil {
		if err := nvm.CheckPath(kv.dir, kv.opened); err != nil {
			return err
		}
	}
	var err error
	for range 3 { // Pebble may replace its manifest meanwhile, but not three times in a row
		if err = kv.checkFiles(verify); err == nil {
			return nil
		}
	}
	return cmp.Or(kv.Err(), errs.Wrap(nvm.KindOfRead(err), err, "check %s", kv.dir))
}

func (kv *pebbleKV) checkFiles(verify bool) error {
	tables, err := kv.tables()
	if err != nil {
		return err
	}
	for _, number := range slices.Sorted(maps.Keys(tables)) {
		if _, err := kv.fs.Stat(kv.tablePath(tables[number])); err != nil && kv.isLive(number) {
			return err
		}
	}
	desc, err := pebble.Peek(kv.dir, kv.fs.FS)
	switch {
	case err != nil:
		return err
	case !desc.Exists || desc.OptionsFilename == "" || desc.FormatMajorVersion != kv.db.FormatMajorVersion():
		return errors.New("a marker or the options file is missing")
	case !verify:
		_, err := kv.fs.Stat(desc.ManifestFilename)
		return err
	}
	text, err := kv.readFile(desc.OptionsFilename)
	if err == nil {
		err = pebble.DefaultOptions().CheckCompatibility(kv.dir, string(text))
	}
	if err != nil {
		return errs.Wrap(errs.KindOf(err), err, "%s", kv.fs.PathBase(desc.OptionsFilename))
	}
	if err := kv.checkManifest(desc.ManifestFilename); err != nil {
		return errs.Wrap(errs.KindOf(err), err, "%s", kv.fs.PathBase(desc.ManifestFilename))
	}
	return nil
}

// checkManifest verifies the checksums of a manifest. Pebble writes a large record one block at a time,
// so the file may end within a record at the end of a block.
func (kv *pebbleKV) checkManifest(name string) error {
	const blockSize = 32 << 10
	kv.fs.appending.Lock()
	text, err := kv.readFile(name)
	kv.fs.appending.Unlock()
	if err == nil && len(text) == 0 {
		return io.ErrUnexpectedEOF
	}
	for records := record.NewReader(bytes.NewReader(text), 0); err == nil; {
		var r io.Reader
		if r, err = records.Next(); err == nil {
			_, err = io.Copy(io.Discard, r)
		}
	}
	cut := errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, record.ErrUnexpectedEOF)
	if err == io.EOF || cut && len(text)%blockSize == 0 {
		return nil
	}
	return err
}

func (kv *pebbleKV) readFile(name string) ([]byte, error) {
	f, err := kv.fs.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(f)
}

func (kv *pebbleKV) tablePath(t pebble.SSTableInfo) string {
	return kv.fs.PathJoin(kv.dir, t.BackingSSTNum.String()+tableSuffix)
}

// isLive reports whether no compaction has replaced a table.
func (kv *pebbleKV) isLive(number uint64) bool {
	tables, err := kv.tables()
	_, live := tables[number]
	return live || err != nil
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

package restore

import (
	"bytes"
	"slices"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// The log of a database is named after its main file, but so are shop.db.copy, shop.db.gz and
// shop.db.sha256. A name therefore only makes a file a suspect, and the contents decide.

// minLogZeros is the least number of zero bytes in the first sector of a log. A log begins with small
// numbers in wide fields, such as a page size and page numbers. Text has no zeros, and a sector of
// encrypted data has two on average.
const minLogZeros = 10

// compressedMagic has the first bytes of the formats gzip, bzip2, xz, zstd, lz4, zip and 7z. Their headers
// may have as many zeros as that of a log.
var compressedMagic = []string{
	"\x1f\x8b\x08", "BZh", "\xfd7zXZ\x00", "\x28\xb5\x2f\xfd", "\x04\x22\x4d\x18", "PK\x03\x04", "7z\xbc\xaf\x27\x1c",
}

// mayBeLog reports whether a file with the given first sector may be the log of a main file, of which
// it takes one or more versions. A file that is too short to tell counts if one process has made both.
func (p *planner) mayBeLog(file *inodeState, head []byte, versions ...*inodeState) (bool, error) {
	versions = slices.DeleteFunc(versions, func(s *inodeState) bool { return s.ino == 0 })
	isCompressed := func(magic string) bool { return bytes.HasPrefix(head, []byte(magic)) }
	switch {
	case len(head) == 0: // the log has just begun, or its contents are gone
		return true, nil
	case len(head) < magicSize:
		return slices.ContainsFunc(versions, func(main *inodeState) bool { return main.Author == file.Author }), nil
	case bytes.Count(head, []byte{0}) < minLogZeros, slices.ContainsFunc(compressedMagic, isCompressed):
		return false, nil
	}
	for _, main := range versions { // a copy begins like its original, or has been edited in place
		mainHead, err := p.readHead(main)
		if err != nil || bytes.HasPrefix(mainHead, head[:magicSize]) || main.contents.Size == file.contents.Size {
			return false, err
		}
	}
	return true, nil
}

// isLogOf is rule 1 of the companions. dir is the directory of the two files at the moment.
func (p *planner) isLogOf(dir ids.Ino, log, main *pairedFile) (bool, error) {
	if !isNamedAfter(log.name, main.name) || !main.isPaged() {
		return false, nil
	}
	// The main file may have had yet another version when the other file was made from it.
	original := new(inodeState)
	born := hlc.Timestamp(log.state().Btime)
	if p.c.Reads.Readable(p.c.Ctx, dir, born, retain.Metadata) {
		then, err := p.loadFile(dir, main.name, born)
		if err == nil { // otherwise its history is gone
			original = then
		}
		if err == nil && then.ino == 0 && log.old.ino == 0 && main.cur.ino == 0 && p.req.To == "" {
			return false, nil // the other file came after the removal of the main file
		}
	}
	return p.mayBeLog(log.state(), log.head, main.old, main.cur, original)
}

// findLookalikes sets p.lookalikes. It examines only the files that are named after a locked file.
func (p *planner) findLookalikes() error {
	files := map[string]*entry{}
	for _, e := range slices.Concat(p.entries, p.databases) {
		if e.Type() == namespace.Regular {
			files[e.path] = e
		}
	}
	p.lookalikes = map[string]bool{}
	examine := func(name string, s *inodeState) error {
		var locked []*inodeState
		for _, base := range basesOf(name) {
			if e := files[base]; e != nil && len(p.locksOf(e.ino)) > 0 {
				locked = append(locked, e.inodeState)
			}
		}
		isLookalike, isKnown := p.lookalikes[name]
		if len(locked) == 0 || isKnown && !isLookalike {
			return nil
		}
		head, _ := p.readHead(s) // a log that is being overwritten may be unreadable for a moment
		isLog, err := p.mayBeLog(s, head, locked...)
		p.lookalikes[name] = s.Type() != namespace.Regular || !isLog && err == nil
		return p.c.Ctx.Err()
	}
	for _, it := range p.items {
		if it.old != nil && it.changesPath() {
			if err := examine(it.path, it.old); err != nil {
				return err
			}
		}
	}
	for _, e := range p.entries {
		if e.leavesPath() || e.item != nil && e.item.changesPath() {
			if err := examine(e.path, e.inodeState); err != nil {
				return err
			}
		}
	}
	return nil
}

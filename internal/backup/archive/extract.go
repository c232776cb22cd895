package archive

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// DamagedSuffix ends the name of an extracted file of which some data is damaged or missing in the
// backup. The file has zeros in place of that data.
const DamagedSuffix = ".damaged"

// listPage is how many entries of a directory an extraction reads at a time.
const listPage = 256

// A Failure names a file that Extract could not write, wholly or in part, although the backup has the file.
type Failure struct {
	Path    string `json:"path"` // from the root of the filesystem
	Error   string `json:"error"`
	Written bool   `json:"written"` // the file is there with its contents, but lacks some of its attributes
}

// Extract writes a file or a tree, as it was at im.At, into the directory dir. name is a path from the root of the
// filesystem, in which no symbolic link is followed. The copy gets the last element as its name, but the entries of the
// root go directly into dir. Extract restores types, hard links, holes, permissions, times and extended
// attributes, and owners if the caller is root.
//
// Extract overwrites nothing, and a file gets its name only once it is complete. It writes all
// files that it can, and the result lists the others: those that the backup lacks, those that the
// destination refuses, the largest ones if the destination fills up, and those whose packs the
// target does not return, provided that some data has arrived.
//
// Extract syncs the contents and the names of the files. It fails with errs.NotFound, with
// errs.Exists, and with errs.Stale if the backup does not have the moment at all. If it fails after
// the first file has got its name, as when the last sync does, it returns the result together with
// the error. Otherwise a failure leaves no file behind.
func (im *Image) Extract(ctx context.Context, name, dir string) (*Result, error) {
	name = path.Clean("/" + name)
	e := &extraction{
		Image: im, then: im.readAt(ids.Namespace, im.At), rules: retain.RulesOf(im.rulesAt(im.At)),
		result: &Result{At: im.At},
		wanted: spool{dir: im.chain.TempDir}, failed: map[ids.Ino]error{}, damaged: map[ids.Ino]bool{},
		doubts: map[ids.Ino]error{},
	}
	e.excluded = im.exclusions(im.At)
	e.receipts.dir = im.chain.TempDir
	defer e.wanted.clear()
	defer e.receipts.clear()
	top, err := e.resolve(name)
	if err := cmp.Or(im.x.Err(), err); err != nil {
		return nil, err
	}
	err = e.run(ctx, top, dir)
	if err != nil {
		err = errs.Wrap(errs.KindOf(err), err, "extract %s", name)
	}
	if !e.named {
		return nil, err
	}
	return e.result, err
}

// An extraction is the state of Image.Extract. It has three passes:
//
//  1. create walks the tree. It makes each inode in the stage, under its number, and sorts its fragments by pack.
//  2. writeData reads each pack once. A copy in the order of the tree would read it again for every file in it.
//  3. assemble walks the tree again. From the leaves up, it moves each file into its directory.
//
// A directory stays at the top of the stage until it has all of its entries. So no path exceeds
// PATH_MAX, however deep the tree. The stage itself records which inodes exist and have names, so
// the memory grows only with the number of files that fail.
type extraction struct {
	*Image
	then   index.Reader // the namespace at At
	rules  retain.Rules // see Image.rulesAt
	result *Result
	stage  *stage

	excluded namespace.Exclusions // the directories that come out empty

	total   int64 // bytes of all fragments
	written int64
	wanted  spool             // the fragments that are not written yet, in buckets by pack
	failed  map[ids.Ino]error // why an inode cannot be written
	damaged map[ids.Ino]bool  // the files that lack some data
	// doubts has the files with data in a pack that the target has not returned, and why. Another pack may have that
	// data too.
	doubts map[ids.Ino]error

	largest    largestFiles // among the files that have data in the stage; see room.go
	noEviction bool         // giving up files has not made room; see withRoom

	receipts spool // of all writes, in one bucket; see receipts.go
	unsynced error // see noteSync
	named    bool  // files may have appeared in the destination
}

// An entry is a name in the tree.
type entry struct {
	parent *entry // nil for the root
	name   string
	ino    ids.Ino
}

// path returns the path from the root of the filesystem.
func (n *entry) path() string {
	var names []string
	for ; n.parent != nil; n = n.parent {
		names = append(names, n.name)
	}
	slices.Reverse(names)
	return "/" + strings.Join(names, "/")
}

func (e *extraction) resolve(name string) (*entry, error) {
	if _, missed := e.rules.GapAt(e.At); missed {
		return nil, e.refuse(errs.New(errs.Stale, "the cluster had lost its state at that time"))
	}
	if !e.rules.Preserves(e.At) {
		return nil, e.refuse(errs.New(errs.Stale, "the cluster had discarded that moment before it was uploaded"))
	}
	n := &entry{ino: ids.RootIno}
	for element := range strings.FieldsFuncSeq(name, func(c rune) bool { return c == '/' }) {
		ino, _, err := namespace.Lookup(e.then, n.ino, element)
		switch {
		// A name that is missing from a discarded version of a directory may well have existed. Do
		// not tell the user that it did not.
		case err != nil && !e.isIntact(n.ino):
			err := errs.New(errs.Stale, "the cluster had discarded that version of a directory above %s", name)
			return nil, e.refuseAround(err)
		case err != nil:
			return nil, hint.Add(errs.Wrap(errs.KindOf(err), err, "%s did not exist at %v", name, e.At),
				"give the path from the root of the filesystem, without the mount point and without symbolic links")
		}
		n = &entry{n, element, ino}
		if e.excluded.Has(n.ino) {
			err := errs.New(errs.NotFound, "the contents of %s were left out of the backup at %v", n.path(), e.At)
			return nil, hint.Add(err, "a moment before dfs backup exclude may have them; choose it with --at")
		}
	}
	if !e.isIntact(n.ino) {
		return nil, e.refuseAround(errs.New(errs.Stale, "the cluster had discarded that version of %s", name))
	}
	return n, nil
}

func (e *extraction) isIntact(ino ids.Ino) bool {
	return e.rules.Readable(ino, e.At, retain.Metadata)
}

// eachEntry calls fn for the entries of a directory until fn fails. No iterator of the index is open meanwhile.
func (e *extraction) eachEntry(ctx context.Context, dir *entry, fn func(*entry) error) error {
	if e.excluded.Has(dir.ino) {
		return nil
	}
	for after := ""; ; {
		var page []*entry
		namespace.List(e.then, dir.ino, after, func(name string, ino ids.Ino, _ namespace.Type) bool {
			page = append(page, &entry{dir, name, ino})
			return len(page) < listPage
		})
		for _, n := range page {
			if n.name == "" || n.name == "." || n.name == ".." || strings.Contains(n.name, "/") {
				// No cluster accepts such a name. In a forged backup, "../x" would write outside of
				// the destination.
				return errs.New(errs.Corrupt, "the backup has the invalid name %q", n.name)
			}
			if err := cmp.Or(fn(n), ctx.Err()); err != nil {
				return err
			}
		}
		if len(page) < listPage {
			return e.x.Err()
		}
		after = page[listPage-1].name
	}
}

// A node is an inode at the moment of the extraction.
type node struct {
	namespace.Inode
	file file // zero unless the inode is a regular file
}

// stat reports whether the backup has an inode, and returns it.
func (e *extraction) stat(ino ids.Ino) (n node, ok bool) {
	var err error
	n.Inode, err = namespace.Stat(e.then, ino)
	if err == nil && n.Type() == namespace.Regular {
		n.file, err = e.openFile(ino, e.At)
	}
	return n, err == nil && e.isIntact(ino)
}

func (e *extraction) run(ctx context.Context, top *entry, dir string) (err error) {
	eachTop := func(ctx context.Context, fn func(*entry) error) error {
		if top.parent == nil {
			return e.eachEntry(ctx, top, fn)
		}
		return cmp.Or(fn(top), e.x.Err())
	}
	if err := eachTop(ctx, func(n *entry) error { return checkFree(filepath.Join(dir, n.name)) }); err != nil {
		return err
	}
	e.stage, err = newStage(dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, e.stage.remove()) }()
	if err := eachTop(ctx, func(n *entry) error { return e.create(ctx, n) }); err != nil {
		return err
	}
	if inode, _ := e.stat(top.ino); inode.Type() == namespace.Regular {
		e.stage.syncOnly(top.ino)
	}
	if err := e.writeData(ctx); err != nil {
		return err
	}
	// Sync the data before any file gets its name. Otherwise a power cut could leave an incomplete
	// file that looks complete.
	if err := e.syncData(ctx); err != nil {
		return err
	}
	if err := eachTop(ctx, func(n *entry) error { return e.assemble(ctx, n) }); err != nil {
		return err
	}
	// The data is durable now, so a further sync that fails is no reason to throw the files away.
	e.noteSync(e.stage.sync())
	e.named = true
	err = eachTop(context.WithoutCancel(ctx), func(n *entry) error {
		e.place(n, dir)
		return nil
	})
	e.noteSync(e.stage.sync())
	return cmp.Or(err, e.unsynced)
}

// noteSync records the outcome of a sync whose failure costs no file.
func (e *extraction) noteSync(err error) {
	if err != nil && e.unsynced == nil {
		err = errs.New(errs.IO, "the destination is failing, and may lose the written files: %s", withoutPath(err))
		e.unsynced = hint.Add(err, "check the filesystem of the destination, or get the files into another one")
	}
}

func checkFree(name string) error {
	if _, err := os.Lstat(name); err == nil {
		return hint.Add(errs.New(errs.Exists, "%s exists", name), "choose another directory with --to")
	}
	return nil
}

// create makes the inodes of a tree in the stage, without their data.
func (e *extraction) create(ctx context.Context, n *entry) error {
	inode, ok := e.stat(n.ino)
	if !ok || e.failed[n.ino] != nil {
		return nil // place adds the inode to the result
	}
	err := e.stage.create(n.ino, inode)
	switch {
	case errors.Is(err, fs.ErrExist) && inode.IsDir():
		return errs.New(errs.Corrupt, "the directory %s is in the backup twice", n.path())
	case errors.Is(err, fs.ErrExist): // a further name of the same file
	case err != nil:
		e.giveUp(n.ino, err)
	case e.excluded.Has(n.ino):
		e.result.LeftOut = append(e.result.LeftOut, n.path())
	case inode.IsDir():
		return e.eachEntry(ctx, n, func(child *entry) error { return e.create(ctx, child) })
	case inode.Type() == namespace.Regular:
		e.addFragments(inode.file)
	}
	return e.wanted.err
}

// giveUp records that an inode cannot be written. It deletes the inode from the stage at once,
// because that file may be what has filled the disk.
func (e *extraction) giveUp(ino ids.Ino, err error) {
	e.failed[ino] = err
	e.stage.endSyncOnly()              // if syncOnly is in effect, it holds this very file open
	_ = os.Remove(e.stage.pathOf(ino)) // the inode may never have been created
}

func (e *extraction) noteDamage(ino ids.Ino, err error) {
	e.damaged[ino] = true
	e.result.addDamage(err)
}

func packBucket(number int) []byte { return appendUint32s(nil, number) }

func (e *extraction) addFragments(f file) {
	err := e.eachFragment(f, 0, f.Size, func(fr fragment) bool {
		e.want(sizedFile{f.ino, f.Bytes}, fr)
		e.total += int64(fr.len)
		return true
	})
	if err != nil {
		e.noteDamage(f.ino, err)
	}
}

// want adds a fragment to the bucket of its first span.
func (e *extraction) want(file sizedFile, f fragment) {
	record := codec.AppendUvarints(nil, uint64(file.ino), uint64(file.bytes))
	e.wanted.add(packBucket(f.spans[0].blob.pack), f.append(record))
}

// outageAfter is for how many packs in a row the target may fail as a whole, before an extraction
// gives up the rest. That many downloads are under way together, so their waits do not add up.
const outageAfter = windowBytes / format.PackBytes

// writeData reads the packs that have wanted fragments. A fragment whose span cannot be used moves to
// the bucket of its next span, so the loop runs until no bucket is left.
func (e *extraction) writeData(ctx context.Context) error {
	type outcome struct {
		pack *pack
		err  error
	}
	var w withheld
	for e.wanted.buckets.Len() > 0 {
		var numbers []int
		e.wanted.buckets.Each(func(bucket []byte, _ *segment) { numbers = append(numbers, uint32At(bucket, 0)) })
		get := func(ctx context.Context, i int) (outcome, error) {
			p, err := e.readPack(ctx, numbers[i])
			return outcome{p, err}, ctx.Err()
		}
		err := inOrder(ctx, len(numbers), e.sizesOf(numbers), get, func(i int, o outcome) error {
			w.note(e.packs[numbers[i]], o.err)
			if w.inARow == outageAfter {
				return errEnough
			}
			return e.wanted.take(packBucket(numbers[i]), func(records []byte) error {
				if o.err != nil {
					e.skipRecords(records, o.err)
				} else {
					e.writeRecords(records, o.pack)
				}
				return ctx.Err()
			})
		})
		if err == errEnough {
			err = e.giveUpWanted()
		}
		if err != nil {
			return err
		}
	}
	return w.report(e)
}

// withheld describes the packs that the target has not returned.
type withheld struct {
	first    error
	archived []string
	inARow   int // of the last packs for which the target has failed as a whole
}

// note records the result of a download. err may be nil.
func (w *withheld) note(name string, err error) {
	w.first = cmp.Or(w.first, err)
	if store.Judge(err) == store.Archived {
		w.archived = append(w.archived, name)
	}
	if err == nil || concernsOneObject(err) {
		w.inARow = 0
	} else {
		w.inARow++
	}
}

// report adds the cause to the result of an extraction, if the packs have cost a file. If no data at all
// has arrived, report returns the cause instead.
func (w *withheld) report(e *extraction) error {
	isCost := func(err error) bool { return errors.As(err, new(notDownloaded)) }
	if !slices.ContainsFunc(slices.Collect(maps.Values(e.failed)), isCost) {
		return nil
	}
	err := cmp.Or(e.chain.thawError(w.archived, false), w.first)
	if e.written == 0 {
		return err
	}
	e.result.Withheld = err
	e.result.Outage = err.Error()
	return nil
}

// A notDownloaded is why a file is not written although the backup may have all of its data.
type notDownloaded struct{ error }

var errTargetGone = notDownloaded{errs.New(errs.Unavailable, "the target is not available")}

// skipRecords is writeRecords for a pack that the target has not returned. The pack may be intact, so
// its files are not lost, and get no zeros (BA6).
func (e *extraction) skipRecords(records []byte, cause error) {
	for file, fragments := range decodeWanted(records) {
		e.doubts[file.ino] = notDownloaded{cause}
		for _, f := range fragments {
			if len(f.spans) > 1 {
				f.spans = f.spans[1:]
				e.want(file, f)
			} else if e.failed[file.ino] == nil {
				e.giveUp(file.ino, e.doubts[file.ino])
			}
		}
	}
}

// giveUpWanted gives up the files that still lack a fragment, so that the extraction can finish
// with the complete files. Failing altogether would delete those too, and the target may be a dying
// disk that never answers again.
func (e *extraction) giveUpWanted() error {
	for e.wanted.buckets.Len() > 0 {
		bucket, _ := e.wanted.first(nil)
		err := e.wanted.take(bucket, func(records []byte) error {
			for file := range decodeWanted(records) {
				if e.failed[file.ino] == nil {
					e.giveUp(file.ino, errTargetGone)
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// decodeWanted returns the fragments that want has encoded, by file.
func decodeWanted(records []byte) map[sizedFile][]fragment {
	byFile := map[sizedFile][]fragment{}
	for d := codec.NewDecoder(records); d.Len() > 0; {
		file := sizedFile{ino: ids.Ino(d.Uvarint()), bytes: int64(d.Uvarint())}
		byFile[file] = append(byFile[file], decodeFragment(&d))
	}
	return byFile
}

// writeRecords writes the fragments that want has encoded. It opens each file once.
func (e *extraction) writeRecords(records []byte, p *pack) {
	byFile := decodeWanted(records)
	for _, file := range slices.SortedFunc(maps.Keys(byFile), compareInodes) {
		if e.failed[file.ino] != nil {
			continue
		}
		fragments := byFile[file]
		err := e.withRoom(file.bytes, roomFor(fragments), func() error { return e.writeFragments(file, fragments, p) })
		if err != nil {
			e.giveUp(file.ino, err)
		} else {
			e.largest.add(file)
		}
	}
	e.chain.progress("extracting", e.written, e.total)
}

func (e *extraction) writeFragments(file sizedFile, fragments []fragment, p *pack) (err error) {
	out, err := os.OpenFile(e.stage.pathOf(file.ino), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, out.Close()) }()
	for _, f := range fragments {
		data, damage := f.in(p, f.spans[0])
		switch {
		case damage != nil && len(f.spans) > 1:
			f.spans = f.spans[1:]
			e.want(file, f)
		case damage != nil && e.doubts[file.ino] != nil:
			return e.doubts[file.ino]
		case damage != nil:
			e.noteDamage(file.ino, damage)
		default:
			if _, err := out.WriteAt(data, f.fileOff); err != nil {
				return err
			}
			e.addReceipt(file.ino, f.fileOff, data)
			e.written += int64(len(data))
		}
	}
	return nil
}

// assemble moves the entries of a directory into that directory, from the leaves up. It does
// nothing for another type of file.
func (e *extraction) assemble(ctx context.Context, n *entry) error {
	inode, err := namespace.Stat(e.then, n.ino)
	if err != nil || !inode.IsDir() || !e.isIntact(n.ino) || e.failed[n.ino] != nil {
		return nil
	}
	err = e.eachEntry(ctx, n, func(child *entry) error {
		if err := e.assemble(ctx, child); err != nil {
			return err
		}
		e.place(child, e.stage.pathOf(n.ino))
		return nil
	})
	if err == nil && e.stage.isFUSE {
		e.noteSync(syncPath(e.stage.pathOf(n.ino)))
	}
	return err
}

// place gives a file or a complete tree its metadata, and its name in the directory dir. It records
// any loss or failure in the result.
func (e *extraction) place(n *entry, dir string) {
	inode, ok := e.stat(n.ino)
	if !ok {
		e.result.LostFiles = append(e.result.LostFiles, n.path())
		return
	}
	name := n.name
	// The file has zeros in place of some data, so it must not get the name of the original (BA1).
	if e.damaged[n.ino] {
		e.result.LostFiles = append(e.result.LostFiles, n.path())
		name = e.damagedName(n, dir)
	}
	err := e.failed[n.ino]
	var incomplete error
	var bytes int64 // 0 for a further name of a file
	if err == nil {
		hasMetadata := false
		setMetadata := func(path string) {
			if !hasMetadata {
				bytes = inode.file.Bytes
				incomplete = e.setMetadata(path, n, inode)
				hasMetadata = true
			}
		}
		err = e.withRoom(inode.file.Bytes, roomFor(nil), func() error {
			return e.stage.move(n.ino, inode, filepath.Join(dir, name), setMetadata)
		})
	}
	if err == nil && !e.damaged[n.ino] {
		e.result.Files++
		e.result.Bytes += bytes
	}
	if problem := cmp.Or(err, incomplete); problem != nil {
		failure := Failure{Path: n.path(), Error: withoutPath(problem), Written: err == nil}
		e.result.Failed = append(e.result.Failed, failure)
	}
}

// damagedName returns a name with the DamagedSuffix that is not too long, and that no other file has or will get.
func (e *extraction) damagedName(n *entry, dir string) string {
	stem := n.name[:min(len(n.name), namespace.MaxName-32)]
	for ; ; stem += "~" {
		name := stem + DamagedSuffix
		if _, _, err := namespace.Lookup(e.then, n.parent.ino, name); err != nil && checkFree(filepath.Join(dir, name)) == nil {
			return name
		}
	}
}

// withoutPath returns the text of an error without the path in the stage, which means nothing to the user.
func withoutPath(err error) string {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		return e.Op + ": " + e.Err.Error()
	}
	return err.Error()
}

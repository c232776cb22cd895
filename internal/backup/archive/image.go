package archive

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"strings"

	"dfs/internal/backup/format"
	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/streams"
	"dfs/namespace"
	"dfs/shards/group"
	"dfs/shards/statemachine"
)

// The index of an image has these subgroups besides those of the backup. Their rows are unversioned.
const (
	// blobTable says where data is: write(16) offset(4) inverted length(4) -> pack, offset in the pack
	blobTable ids.Subgroup = 0xfffe
	// needTable has the blobs that a restore imports: piece(8) group(4) -> length
	needTable ids.Subgroup = 0xfffd
)

// txRows is how many rows of the index an image changes in one transaction.
const txRows = 4096

// An Image is the rows of a backup up to a cut, in a temporary index. It is not safe for concurrent use.
type Image struct {
	At     hlc.Timestamp // the moment that was asked for
	Born   hlc.Timestamp // the beginning of history
	Shards int           // number of data shards
	// Alternative, unless it is 0, is a later chain that also reaches At. It may have what this one has lost.
	Alternative format.Chain

	chain    *chain
	cut      hlc.Timestamp // of the last round that it has, which is not before At
	previous hlc.Timestamp // the cut before that, or 0
	packs    []string      // their names, by number

	dir   string
	x     *index.Index
	clock hlc.Timestamp // of the last change of the subgroups

	purged []string // the files that revert has given up, because their contents at At were purged before the upload
}

// Load reads the rows that a moment needs, or the latest moment if at is 0. The caller must close the result. Load
// fails with errs.Future or errs.BeforeBeginning if the backup does not reach at, with errs.Corrupt if both
// copies of an object are damaged, and with format.ErrWrongKey.
func (a *Archive) Load(ctx context.Context, at hlc.Timestamp) (*Image, error) {
	chains, err := a.candidates(ctx, at)
	if err != nil {
		return nil, err
	}
	var failure error
	for i, c := range chains {
		im, err := c.load(ctx, at)
		if err == nil && i+1 < len(chains) {
			im.Alternative = chains[i+1].id
		}
		if !isUnreadable(err) {
			if err == nil && failure != nil {
				a.warn(errs.Wrap(errs.KindOf(failure), failure, "using a later chain"))
			}
			return im, err
		}
		failure = cmp.Or(failure, err)
	}
	return nil, failure
}

// candidates returns the chains that may have a moment, the best first. That is the oldest, because a later one
// has only what the cluster still retained at its beginning.
func (a *Archive) candidates(ctx context.Context, at hlc.Timestamp) (found []*chain, _ error) {
	chains, err := a.findChains(ctx)
	if err != nil {
		return nil, err
	}
	var latest hlc.Timestamp
	for i, c := range chains {
		end, err := c.end(ctx)
		if isBeingDeleted(chains, i, err) {
			continue
		}
		if isUnreadable(err) { // it may end as late as its successor has caught up; loading it reports the error
			if end, err = hlc.Latest, nil; i+1 < len(chains) && at == 0 {
				end = hlc.Timestamp(chains[i+1].id)
			}
		}
		switch {
		case err != nil:
			return nil, err
		case at == 0 && end >= latest:
			found = []*chain{c}
		case at != 0 && end >= at:
			found = append(found, c)
		}
		latest = max(latest, end)
	}
	target := a.Store.Location().Target
	switch {
	case latest == 0 && !a.UploadedBefore.IsZero():
		err := errs.New(errs.NotFound, "%s had no complete backup at %v", target, hlc.FromTime(a.UploadedBefore))
		return nil, hint.Add(err, "pass a later time to --uploaded-before")
	case latest == 0 && a.Chain != 0:
		return nil, hint.Add(errs.New(errs.NotFound, "the full backup of the chain %v is not complete", a.Chain),
			"leave out --chain")
	case latest == 0:
		return nil, hint.Add(errs.New(errs.NotFound, "the first full backup at %s is not complete", target),
			"wait for it with: dfs backup sync")
	case len(found) == 0:
		return nil, hint.Add(errs.New(errs.Future, "%v is not in the backup at %s, which ends at %v", at, target, latest),
			"leave out --at for the latest moment")
	}
	return found, nil
}

func (c *chain) load(ctx context.Context, at hlc.Timestamp) (_ *Image, err error) {
	rounds, err := c.rounds(ctx, cmp.Or(at, hlc.Latest))
	if err != nil {
		return nil, c.withIntactHint(err, cutBefore(rounds, len(rounds)))
	}
	if cutBefore(rounds, len(rounds)) < max(at, 1) {
		return nil, errs.New(errs.NotFound, "the chain %s is being deleted", c.Store.Location().URL(c.id.String()))
	}
	last := rounds[len(rounds)-1]
	im := &Image{At: cmp.Or(at, last.Cut), Born: last.Born, Shards: last.Shards, chain: c, cut: last.Cut, clock: last.Cut}
	for _, r := range rounds {
		if r.DataFormat < dataformat.OldestRows || r.DataFormat > dataformat.Current {
			return nil, hint.Add(errs.New(errs.NotSupported, "%s has data format %d, but this dfs reads formats %d to %d",
				c.Store.Location().URL(c.id.String()), r.DataFormat, dataformat.OldestRows, dataformat.Current),
				"use the version that made the backup")
		}
		if r.Cut < im.cut {
			im.previous = r.Cut
		}
	}
	if im.At < im.Born {
		return nil, errs.New(errs.BeforeBeginning, "%v is not in the backup at %s: the filesystem was created at %v",
			at, c.Store.Location().Target, im.Born)
	}
	if err = c.listAll(ctx); err == nil {
		err = im.open()
	}
	if err == nil {
		err = im.replay(ctx, rounds)
	}
	if err != nil {
		return nil, errors.Join(err, im.Close())
	}
	return im, nil
}

// withIntactHint says what is left of a chain if err is damage. intact is the last cut before that, or 0.
func (c *chain) withIntactHint(err error, intact hlc.Timestamp) error {
	switch {
	case !isDamage(err):
		return err
	case intact == 0:
		return hint.Add(err, "this chain is lost; to list the others: dfs backup status %s",
			hint.Quote(c.Store.Location().Target))
	}
	return hint.Add(err, "the moments before that object are intact: pass --at %v or earlier", intact)
}

func (im *Image) open() (err error) {
	if im.chain.InMemory {
		im.x = index.New(index.NewMem(), index.Config{})
		return nil
	}
	if im.dir, err = os.MkdirTemp(im.chain.TempDir, "dfs-backup-"); err != nil {
		return hint.Add(errs.Wrap(errs.IO, err, "make a temporary directory"), "set TMPDIR to a directory with space")
	}
	kv, err := index.OpenPebble(im.dir, index.PebbleConfig{})
	if err == nil {
		im.x = index.New(kv, index.Config{})
	}
	return err
}

// Close deletes the temporary index.
func (im *Image) Close() error {
	if im.x != nil {
		_ = im.x.Close() // nothing needs to be saved
	}
	if im.dir == "" {
		return nil
	}
	return os.RemoveAll(im.dir)
}

// A partRef is a part that an image has to replay.
type partRef struct {
	name      string
	round     int
	run       format.Run
	firstPack int // the number of the run's first pack in the image
}

func (im *Image) replay(ctx context.Context, rounds []format.Round) error {
	c := im.chain
	var parts []partRef
	var done, total int64
	for i, r := range rounds {
		for _, run := range r.Runs {
			for n := range run.Parts {
				parts = append(parts, partRef{c.id.PartName(run.ID, n), i, run, len(im.packs)})
				total += c.objects[c.id.PartName(run.ID, n)].Size
			}
			for n := range run.Packs {
				im.packs = append(im.packs, c.id.PackName(run.ID, n))
			}
		}
	}
	described := map[ids.Subgroup][]format.Row{}
	get := func(ctx context.Context, i int) (*format.Part, error) {
		p, err := readEither(ctx, c, parts[i].name, c.partDecoder(rounds[parts[i].round], parts[i].run))
		return p, c.withIntactHint(err, cutBefore(rounds, parts[i].round))
	}
	err := inOrder(ctx, len(parts), parallelParts, get, func(i int, p *format.Part) error {
		for _, s := range p.Sections {
			if s.Described {
				described[s.Sub] = s.Descriptions
			}
		}
		done += c.objects[parts[i].name].Size
		c.progress("reading the metadata", done, total)
		return im.apply(p, parts[i].firstPack)
	})
	if err != nil {
		return err
	}
	return im.commit(func(tx *index.Tx) {
		for sub, rows := range described {
			for _, row := range rows {
				tx.Writer(sub, im.cut).PutUnversioned(row.Key, row.Value)
			}
		}
	})
}

func (c *chain) partDecoder(round format.Round, run format.Run) func(string, []byte) (*format.Part, error) {
	return func(name string, object []byte) (*format.Part, error) {
		contents, err := c.decrypt(name, object)
		if err != nil {
			return nil, err
		}
		return format.DecodePart(contents, round, run)
	}
}

func (im *Image) commit(fn func(tx *index.Tx)) error {
	tx := im.x.Begin()
	fn(tx)
	if err := tx.Commit(); err != nil {
		return hint.Add(errs.Wrap(errs.KindOf(err), err, "write to %s", im.dir), "set TMPDIR to a directory with space")
	}
	return nil
}

func (im *Image) apply(p *format.Part, firstPack int) error {
	for _, s := range p.Sections {
		if s.Listed {
			if err := im.deleteUnlisted(s); err != nil {
				return err
			}
		}
	}
	return im.commit(func(tx *index.Tx) {
		for _, s := range p.Sections {
			for _, row := range s.Rows {
				if w := tx.Backdated(s.Sub, im.cut, row.Since); row.Deleted {
					w.Delete(row.Key)
				} else {
					w.Put(row.Key, row.Value)
				}
			}
		}
		for _, b := range p.Blobs {
			key := binary.BigEndian.AppendUint32(blobKey(b.Write, b.Off), ^uint32(b.Len)) // the longest first
			if w := tx.Writer(blobTable, im.cut); !has(w, key) {
				w.PutUnversioned(key, codec.AppendUvarints(nil, uint64(firstPack+b.Pack), uint64(b.PackOff)))
			}
		}
	})
}

func has(r index.Reader, key []byte) bool {
	_, ok := r.Get(key)
	return ok
}

// deleteUnlisted deletes the keys in the range of a section that it does not name.
func (im *Image) deleteUnlisted(s format.Section) error {
	listed := map[string]bool{}
	for _, row := range s.Rows {
		listed[string(row.Key)] = true
	}
	for _, key := range s.Unchanged {
		listed[string(key)] = true
	}
	if len(s.To) == 0 {
		s.To = nil
	}
	for from := s.From; ; {
		var gone [][]byte
		im.x.At(s.Sub, hlc.Latest).Scan(from, s.To, func(key, _ []byte) bool {
			if !listed[string(key)] {
				gone = append(gone, bytes.Clone(key))
			}
			return len(gone) < txRows
		})
		err := im.commit(func(tx *index.Tx) {
			for _, key := range gone {
				tx.Backdated(s.Sub, im.cut, s.After+1).Delete(key)
			}
		})
		if err != nil || len(gone) < txRows {
			return err
		}
		from = group.KeyAfter(gone[len(gone)-1])
	}
}

func blobKey(write statemachine.WriteID, off int) []byte {
	be := binary.BigEndian
	return be.AppendUint32(be.AppendUint64(be.AppendUint64(make([]byte, 0, 24), write[0]), write[1]), uint32(off))
}

// A blob is a range of the contents of a pack.
type blob struct{ pack, off, len int }

// locate returns a blob that contains some data, and the offset of the data in it.
func (im *Image) locate(id statemachine.DataID) (b blob, off int, ok bool) {
	im.x.At(blobTable, hlc.Latest).Scan(blobKey(id.Write, 0), blobKey(id.Write, id.Off+1), func(key, value []byte) bool {
		d := codec.NewDecoder(value)
		b = blob{pack: int(d.Uvarint()), off: int(d.Uvarint()), len: int(^binary.BigEndian.Uint32(key[20:]))}
		off = id.Off - int(binary.BigEndian.Uint32(key[16:]))
		ok = off+id.Len <= b.len
		return !ok
	})
	return b, off, ok
}

// A pack is the contents of a pack, or why it is damaged.
type pack struct {
	url      string
	contents []byte
	damage   error
}

// bytes returns a part of the contents.
func (p *pack) bytes(off, length int) ([]byte, error) {
	if p.damage == nil && off+length > len(p.contents) {
		p.damage = errs.New(errs.Corrupt, "%s is damaged: it is too short", p.url)
	}
	if p.damage != nil {
		return nil, p.damage
	}
	return p.contents[off:][:length], nil
}

// eachPack reads the packs with some numbers, and passes them to use in that order.
func (im *Image) eachPack(ctx context.Context, numbers []int, use func(number int, p *pack) error) error {
	c := im.chain
	get := func(ctx context.Context, i int) (*pack, error) {
		name := im.packs[numbers[i]]
		contents, err := read(ctx, c, name, c.decrypt)
		if p := (&pack{url: c.Store.Location().URL(name), contents: contents, damage: err}); err == nil || isDamage(err) {
			return p, nil
		}
		return nil, err
	}
	return inOrder(ctx, len(numbers), parallelPacks, get, func(i int, p *pack) error { return use(numbers[i], p) })
}

// errNoData is the damage of a row whose data is in no blob, which only a bug or a forgery can cause.
var errNoData = errs.New(errs.Corrupt, "the backup refers to data that it does not have")

func (im *Image) names() index.Reader { return im.x.At(ids.Namespace, hlc.Latest) }

// SelectSnapshot sets im.At to the moment of the snapshot with a name, among those that existed at the image's
// cut. It fails with errs.NotFound, and with errs.Invalid if several directories have such a snapshot.
func (im *Image) SelectSnapshot(name string) error {
	var times []string
	for _, s := range namespace.AllSnapshots(im.names()) {
		if s.Name == name {
			im.At, times = s.At, append(times, s.At.String())
		}
	}
	switch {
	case len(times) == 0:
		return errs.New(errs.NotFound, "there was no snapshot %q at the end of the backup", name)
	case len(times) > 1:
		return hint.Add(errs.New(errs.Invalid, "%d directories have a snapshot %q", len(times), name),
			"pass one of their times to --at: %s", strings.Join(times, ", "))
	}
	return nil
}

// refuse returns the error for a moment that the image cannot show, with the nearest ones that the backup has.
func (im *Image) refuse(cause error) error {
	_, retained := namespace.Retained(im.names())
	if retained.Has(im.At) {
		return im.refuseAround(cause)
	}
	point, _ := retained.Resolve(im.At)
	err := errs.Wrap(errs.Stale, cause, "%v is not in the backup at %s", im.At, im.chain.Store.Location().Target)
	return hint.Add(err, "%s", nearest(max(im.previous, point), retained.First(im.At)))
}

// refuseAround is refuse for a cause that only a cut is safe from.
func (im *Image) refuseAround(cause error) error {
	err := errs.Wrap(errs.Stale, cause, "the backup at %s has only a part of %v", im.chain.Store.Location().Target, im.At)
	return hint.Add(err, "%s; dfs backup get can extract the files that it has", nearest(im.previous, im.cut))
}

func nearest(before, after hlc.Timestamp) string {
	if before == 0 {
		return fmt.Sprintf("the next whole moment is: --at %v", after)
	}
	return fmt.Sprintf("the nearest whole moments are: --at %v and --at %v", before, after)
}

// isStreamKey reports whether a key belongs to package streams.
func isStreamKey(sub ids.Subgroup, key []byte) bool {
	return sub != ids.Namespace && streams.IsKey(key)
}

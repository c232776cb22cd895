package archive

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"strings"

	"dfs/internal/backup/format"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/streams"
	"dfs/namespace"
	"dfs/shards/group"
)

// The index of an image has these subgroups besides those of the backup. Their rows are unversioned.
const (
	// blobTable says where data is: write(16) offset(4) inverted length(4) pack(4) offset in the pack(4)
	blobTable ids.Subgroup = 0xfffe
	// needTable has the spans that Verify checks, or that a restore imports: span(24) group(4) -> pass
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
			tx.Writer(blobTable, im.cut).PutUnversioned(blobRow(b, firstPack))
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

package archive

import (
	"bytes"
	"context"
	"fmt"
	"os"

	"dfs/internal/backup/format"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/streams"
	"dfs/namespace/retain"
	"dfs/shards/group"
)

// The index of an image has these subgroups besides those of the backup. Their rows are unversioned.
const (
	// blobTable says where data is: write(16) offset(4) inverted length(4) pack(4) offset in the pack(4)
	blobTable ids.Subgroup = 0xfffe
	// needTable has the spans that Verify checks, or that a restore imports: span(24) shard(4) -> pass
	needTable ids.Subgroup = 0xfffd
)

// txRows is how many rows of the index an image changes in one transaction.
const txRows = 4096

// An Image is the rows of a backup up to a cut, in a temporary index. It is not safe for concurrent use.
type Image struct {
	At     hlc.Timestamp // the moment that was asked for
	Born   hlc.Timestamp // the beginning of history
	Shards int           // number of data shards
	// Format is the oldest format of a cluster that can take the rows.
	Format dataformat.Format
	// Alternative is a later chain that also reaches At, or 0. That chain may have files that are
	// damaged in the image's chain.
	Alternative format.Chain

	chain    *chain
	cut      hlc.Timestamp   // of the image's last round; not before At
	previous hlc.Timestamp   // the cut before the last, or 0
	cuts     []hlc.Timestamp // the cuts of all rounds, ascending
	packs    []string        // the names of the packs, by number
	// packSizes has about the bytes of each pack after decompression: the average of its run.
	packSizes []int64

	successors []*chain // the later chains that also reach At, the oldest first

	spool   spool // the rows that are not in x yet; see replay.go
	spooled int64 // the bytes of the rows in spool

	dir   string
	x     *index.Index
	clock hlc.Timestamp // of the last change of the subgroups

	purged []string // the files that revert has given up, because their contents at At were purged before the upload
}

func (im *Image) open() (err error) {
	im.spool.dir = im.chain.TempDir
	if im.chain.InMemory {
		im.x = index.New(index.NewMem(), index.Config{})
		return nil
	}
	if im.dir, err = os.MkdirTemp(im.chain.TempDir, "dfs-backup-"); err != nil {
		return tempError(err)
	}
	kv, err := index.OpenPebble(im.dir, index.PebbleConfig{BlockCacheBytes: 16 << 20, MemtableBytes: 8 << 20})
	if err == nil {
		im.x = index.New(kv, index.Config{CacheBytes: 8 << 20})
	}
	return err
}

// Close deletes the temporary index.
func (im *Image) Close() error {
	im.spool.clear()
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
		if r.Cut > cutBefore(rounds, i) {
			im.cuts = append(im.cuts, r.Cut)
		}
		for _, run := range r.Runs {
			for n := range run.Parts {
				parts = append(parts, partRef{c.id.PartName(run.ID, n), i, run, len(im.packs)})
				total += c.objects[c.id.PartName(run.ID, n)].Size
			}
			for n := range run.Packs {
				im.packs = append(im.packs, c.id.PackName(run.ID, n))
				im.packSizes = append(im.packSizes, min(max(run.Size/int64(run.Packs), blockBytes), format.PackBytes))
			}
		}
	}
	described := map[ids.Subgroup][]format.Row{}
	get := func(ctx context.Context, i int) (*format.Part, error) {
		p, err := readEither(ctx, c, parts[i].name, func(name string, object []byte) (*format.Part, error) {
			return format.DecryptPart(name, object, c.Keys, rounds[parts[i].round], parts[i].run)
		})
		return p, c.withIntactHint(err, cutBefore(rounds, parts[i].round))
	}
	size := func(i int) int64 { return min(max(parts[i].run.Size, 0), partSize) }
	err := inOrder(ctx, len(parts), size, get, func(i int, p *format.Part) error {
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

func (im *Image) commit(fn func(tx *index.Tx)) error {
	tx := im.x.Begin()
	fn(tx)
	return tempError(tx.Commit())
}

func (im *Image) apply(p *format.Part, firstPack int) error {
	for _, s := range p.Sections {
		if s.Listed {
			if err := im.deleteUnlisted(s); err != nil {
				return err
			}
		}
	}
	for _, s := range p.Sections {
		im.addRows(s.Sub, s.Rows)
	}
	blobs := make([]format.Row, len(p.Blobs))
	for i, b := range p.Blobs {
		blobs[i].Key, blobs[i].Value = blobRow(b, firstPack)
	}
	im.addRows(blobTable, blobs)
	return im.spool.err
}

func has(r index.Reader, key []byte) bool {
	_, ok := r.Get(key)
	return ok
}

// deleteUnlisted deletes the keys in the range of a Listed section that the section does not name.
// The cluster has deleted those keys, and has discarded the record of the deletion before a run
// could upload it. Without this step, deleted files would come back.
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
		im.rows(s.Sub, hlc.Latest).Scan(from, s.To, func(key, _ []byte) bool {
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

func (im *Image) names() index.Reader { return im.rows(ids.Namespace, hlc.Latest) }

// refuse returns the error for a moment that the image cannot show. The hint names the nearest
// moments that the backup has.
func (im *Image) refuse(cause error) error {
	_, retained := retain.Retained(im.names())
	if retained.Has(im.At) {
		return im.refuseAround(cause)
	}
	point, _ := retained.Resolve(im.At)
	err := errs.Wrap(errs.Stale, cause, "%v is not in the backup at %s", im.At, im.chain.Store.Location().Target)
	return hint.Add(err, "%s", nearest(max(im.previous, point), retained.First(im.At)))
}

// refuseAround is like refuse, but suggests the cuts before and after im.At. It is for causes that
// may affect any other moment inside the round too.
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

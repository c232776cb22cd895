package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"

	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/streams"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/group"
)

// A Verification is the result of Verify.
type Verification struct {
	Objects   int           `json:"objects"`
	Bytes     int64         `json:"bytes"`
	Latest    hlc.Timestamp `json:"latest"`    // the last cut of any chain, in Unix nanoseconds; 0 if there is none
	Decrypted bool          `json:"decrypted"` // the contents were checked too, and not only the checksums
	Problems  []string      `json:"problems,omitempty"`
	// Whole is the last cut up to which a chain has an intact copy of every object, or 0.
	Whole hlc.Timestamp `json:"whole"`
	// Current is one of the Problems that concern the descriptor or the cluster's current chain, or
	// "" if both are intact.
	Current string `json:"-"`
}

// Verify reads and checks every object that a round lists. With a.Keys, it also decrypts the
// objects. It then checks that the last moment of each chain is a consistent filesystem, and that
// the data of every moment is present and matches the checksums of the original writes.
//
// A chain whose last rounds were deleted can look like a shorter, intact chain. So a caller that
// can ask the cluster passes the current chain and its number of rounds. Other callers pass 0 for
// both.
//
// If an object is archived or unreadable, Verify checks the others, and returns the result together
// with an error. That is a ThawError if any object is archived. If the store fails as a whole, Verify
// returns what it has found so far together with that error.
func (a *Archive) Verify(ctx context.Context, current format.Chain, rounds int) (*Verification, error) {
	chains, err := a.listChains(ctx, current)
	if err == nil && rounds == 0 && len(chains) == 0 {
		chains, err = a.findChains(ctx)
	}
	if err != nil {
		return nil, err
	}
	v := &verifier{Verification: Verification{Decrypted: a.Keys != nil}}
	if rounds > 0 && !slices.ContainsFunc(chains, func(c *chain) bool { return c.id == current }) {
		v.Problems = append(v.Problems, a.Store.Location().URL(current.String())+" is missing, with all of its objects")
	}
	for _, c := range chains {
		if err := c.listAll(ctx); err != nil {
			return nil, err
		}
		v.total += c.bytes()
		if c.id == current {
			c.count = max(c.count, rounds)
		}
	}
	root := &chain{Archive: a, objects: map[string]store.Object{}, damaged: map[string]bool{}}
	if err := root.list(ctx, format.DescriptorName); err != nil {
		return nil, err
	}
	var descriptors []check
	for _, name := range format.Copies(format.DescriptorName) {
		descriptors = append(descriptors, check{name, func(_ string, object []byte) error {
			_, err := format.DecodeDescriptor(object)
			return err
		}})
	}
	// Find the last chain with a cut, which a restore would use. The key must fit that chain.
	// Suppose that a full backup for a new key is still under way: the new key can restore nothing
	// yet, and Verify must not accept it.
	newest := len(chains) - 1
	for ; newest > 0; newest-- {
		if end, err := chains[newest].end(ctx); end != 0 || concernsOneObject(err) {
			break
		} else if err != nil {
			return nil, err
		}
	}
	err = v.check(ctx, root, descriptors, 1)
	if len(v.Problems) > 0 {
		v.Current = v.Problems[0]
	}
	for i := 0; i < len(chains) && err == nil; i++ {
		c := chains[i]
		before := v.Verification
		complete := 0
		if c.id == current {
			complete = rounds
		}
		isOld := i < newest && c.id != current
		if err = v.verifyChain(ctx, c, complete); isOld && errors.Is(err, format.ErrWrongKey) {
			a.warn(errs.Wrap(errs.AccessDenied, err, "checking only the checksums of an earlier chain"))
			keyless := *a
			keyless.Keys = nil
			c.Archive = &keyless
			v.Verification = before
			err = v.verifyChain(ctx, c, complete)
		}
		// The cluster may delete an expired or cancelled chain while Verify reads it. The objects
		// that are then missing are no damage.
		mayGo := i != newest && c.id != current
		if mayGo && (errors.Is(err, errVanished) || len(v.Problems) > len(before.Problems)) && c.hasExpired(ctx) {
			v.Verification = before
			err = nil
		}
		if c.id == current && len(v.Problems) > len(before.Problems) {
			v.Current = v.Problems[len(before.Problems)]
		}
		// A damaged note does not go into v.Current, which calls for a full backup. The cluster
		// replaces its notes anyway.
		if c.note.damage != nil && !v.skips("", c.note.damage) {
			v.Problems = append(v.Problems, c.note.damage.Error())
		}
		if c.note.archived != "" {
			v.archived = append(v.archived, c.note.archived)
		}
	}
	if err == nil && a.Chain == 0 {
		err = v.checkAnnouncement(ctx, a.Store)
	}
	if meaning := store.Judge(err); err != nil && meaning != store.Again && meaning != store.Denied {
		return nil, err
	}
	return &v.Verification, cmp.Or(err, a.thawError(v.archived, false), v.unreadable)
}

type verifier struct {
	Verification
	total int64 // bytes of all chains

	archived   []string // the objects that could not be checked for that reason
	unreadable error    // of the first object that could not be checked for another reason
}

// skips reports whether the error of a read means that the object could not be checked, and notes that.
func (v *verifier) skips(name string, err error) bool {
	switch store.Judge(err) {
	case store.Archived:
		v.archived = append(v.archived, name)
	case store.Unreadable:
		v.unreadable = cmp.Or(v.unreadable, err)
	default:
		return false
	}
	return true
}

// checkAnnouncement checks the last announcement, which is the only one that a reader needs. Like a damaged note,
// it does not go into v.Current: the chains are whole without it.
func (v *verifier) checkAnnouncement(ctx context.Context, s store.Store) error {
	latest, err := readAnnouncements(ctx, s)
	if err == nil && latest.doubtful != "" && concernsOneObject(latest.cause) && !v.skips(latest.doubtful, latest.cause) {
		v.Problems = append(v.Problems, latest.cause.Error())
	}
	return err
}

// hasExpired reports whether the cluster has begun to delete a chain since it was listed.
func (c *chain) hasExpired(ctx context.Context) bool {
	if c.witness == "" {
		return false
	}
	stays, err := store.Has(ctx, c.Store, c.witness)
	return err == nil && !stays
}

// A check decodes an object.
type check struct {
	name   string
	decode func(name string, object []byte) error
}

// check reads objects, and notes those that are damaged.
func (v *verifier) check(ctx context.Context, c *chain, checks []check, size int64) error {
	get := func(ctx context.Context, i int) (damage, err error) {
		_, err = read(ctx, c, checks[i].name, func(name string, object []byte) (any, error) {
			return nil, checks[i].decode(name, object)
		})
		if concernsOneObject(err) {
			return err, nil
		}
		return nil, err
	}
	return inOrder(ctx, len(checks), sameSize(size), get, func(i int, damage error) error {
		v.count(c, checks[i].name, damage)
		return nil
	})
}

// count notes that an object has been checked. damage is nil if the object is intact.
func (v *verifier) count(c *chain, name string, damage error) {
	if v.skips(name, damage) {
		return
	}
	if damage != nil {
		v.Problems = append(v.Problems, damage.Error())
		c.damaged[name] = true
	}
	v.Objects++
	v.Bytes += c.objects[name].Size
	c.progress("verifying", v.Bytes, v.total)
}

// verifyChain checks a chain of which some number of rounds is known to be complete.
func (v *verifier) verifyChain(ctx context.Context, c *chain, complete int) error {
	copies := make([][2]format.Round, c.count) // Shards stays 0 for a copy that cannot be read
	var checks []check
	for number := range copies {
		for i, name := range format.Copies(c.id.RoundName(number)) {
			if _, listed := c.objects[name]; !listed && i > 0 && number == c.count-1 && number >= complete {
				_, found, err := c.find(ctx, name)
				if err != nil && !concernsOneObject(err) {
					return err
				}
				if err == nil && !found {
					c.warn(errs.New(errs.NotFound, "%s is missing, as it is if the cluster has not finished that round",
						c.Store.Location().URL(name)))
					continue
				}
			}
			checks = append(checks, check{name, func(name string, object []byte) (err error) {
				copies[number][i], err = c.decodeRound(name, object)
				return err
			}})
		}
	}
	archivedBefore := len(v.archived)
	if err := v.check(ctx, c, checks, roundSize); err != nil {
		return err
	}
	if len(v.archived) > archivedBefore { // an archived round hides the names of its objects
		archived, err := c.allArchived(ctx)
		if err != nil {
			return err
		}
		v.archived = append(v.archived, archived...)
	}
	var parts, packs []check
	end := c.idleUntil()
	var readable []format.Round // the rounds before the first unreadable round
	for number, pair := range copies {
		r := pair[0]
		if r.Shards == 0 {
			r = pair[1]
		}
		end = max(end, r.Cut)
		if r.Shards != 0 && len(readable) == number {
			var fork error
			if number > 0 {
				fork = c.checkFollows(number, r, readable[number-1])
			}
			if fork != nil {
				v.Problems = append(v.Problems, fork.Error())
			} else {
				readable = append(readable, r)
			}
		}
		for _, run := range r.Runs {
			for n := range run.Parts {
				for _, name := range format.Copies(c.id.PartName(run.ID, n)) {
					parts = append(parts, check{name, c.checkEncrypted})
				}
			}
			for n := range run.Packs {
				packs = append(packs, check{c.id.PackName(run.ID, n), c.checkEncrypted})
			}
		}
	}
	v.Latest = max(v.Latest, end)
	if err := c.findUnlisted(ctx, readable); err != nil {
		return err
	}
	defer v.noteWhole(c, readable) // once the damaged objects are known
	if err := v.check(ctx, c, parts, partSize); err != nil {
		return err
	}
	if c.Keys == nil || end == 0 {
		return v.check(ctx, c, packs, format.PackBytes)
	}
	return v.verifyImage(ctx, c, end, packs)
}

// noteWhole records how far a chain is whole, given its rounds up to the first that cannot be read.
func (v *verifier) noteWhole(c *chain, readable []format.Round) {
	s := c.survey(readable)
	v.Whole = max(v.Whole, s.whole)
	if s.flaw == nil && len(readable) == c.count {
		v.Whole = max(v.Whole, c.idleUntil())
	}
	if missing := c.missingEnd(); missing != nil {
		v.Problems = append(v.Problems, missing.Error())
	}
}

func (c *chain) checkEncrypted(name string, object []byte) (err error) {
	if c.Keys == nil {
		_, err = format.Verify(name, object)
	} else {
		_, err = c.decrypt(name, object)
	}
	return err
}

// verifyImage checks the packs of a chain, and the state that a restore of its last moment would import.
func (v *verifier) verifyImage(ctx context.Context, c *chain, end hlc.Timestamp, packs []check) (err error) {
	url := c.Store.Location().URL(c.id.String())
	// verifyChain has already reported the damaged copies, so load need not warn of them again.
	quiet := *c.Archive
	quiet.Warn = nil
	c.Archive = &quiet
	im, err := c.load(ctx, end)
	if concernsOneObject(err) {
		if store.Judge(err) == store.Damaged {
			v.Problems = append(v.Problems, fmt.Sprintf("%s cannot be restored to its end: %v", url, err))
		} else if len(v.archived) == 0 {
			v.unreadable = cmp.Or(v.unreadable, err)
		}
		return v.check(ctx, c, packs, format.PackBytes)
	} else if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, im.Close()) }()
	if err := im.prepare(ctx); err != nil {
		return err
	}
	if err := v.verifyPacks(ctx, im, packs); err != nil {
		return err
	}
	report := func(problem string) { v.Problems = append(v.Problems, url+" is inconsistent: "+problem) }
	namespace.Check(im.names(), report)
	for sub := range im.shards() {
		contents.Check(im.x.At(sub, hlc.Latest), report)
		streams.Check(im.x.At(sub, hlc.Latest), report)
		if missing := im.countUnlocated(sub) + im.countUnlocatedDiscarded(ctx, sub); missing > 0 {
			report(fmt.Sprintf("it lacks the data of %d rows of shard %d", missing, sub))
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	return im.x.Err()
}

// verifyPacks checks packs, and compares their data with the checksums in the rows of an image.
func (v *verifier) verifyPacks(ctx context.Context, im *Image, packs []check) error {
	if err := im.needAllSpans(ctx); err != nil {
		return err
	}
	c := im.chain
	get := func(ctx context.Context, number int) (*pack, error) {
		p, err := im.readPack(ctx, number)
		if concernsOneObject(err) {
			return &pack{damage: err}, nil
		}
		return p, err
	}
	checked := map[string]bool{}
	err := inOrder(ctx, len(im.packs), func(i int) int64 { return im.packSizes[i] }, get, func(number int, p *pack) error {
		damage := p.damage
		im.scanNeeds(number, func(s span, _, _ []byte) bool {
			_, damage = p.blobWith(s)
			return damage == nil
		})
		checked[im.packs[number]] = true
		v.count(c, im.packs[number], damage)
		return nil
	})
	if err != nil {
		return err
	}
	// The image lacks the packs of an attempt that has not reached its cut.
	return v.check(ctx, c, slices.DeleteFunc(packs, func(p check) bool { return checked[p.name] }), format.PackBytes)
}

// needAllSpans fills the needTable with the spans of all versions. An earlier moment may need a version that the last
// moment no longer retains.
func (im *Image) needAllSpans(ctx context.Context) error {
	var spans []span
	store := func(tx *index.Tx) {
		for _, s := range spans {
			tx.Writer(needTable, im.cut).PutUnversioned(s.key(), nil)
		}
		spans = spans[:0]
	}
	for sub := range im.shards() {
		for _, d := range im.allData(sub) {
			spans = append(spans, im.locate(d)...)
			if len(spans) < txRows {
				continue
			}
			if err := cmp.Or(im.commit(store), ctx.Err()); err != nil {
				return err
			}
		}
	}
	return im.commit(store)
}

// allData yields the versions in a shard that have data, including those that the cluster has discarded.
func (im *Image) allData(sub ids.Subgroup) iter.Seq2[version, rowData] {
	return func(yield func(version, rowData) bool) {
		offer := func(row group.Row, until hlc.Timestamp) bool {
			if row.Key == nil {
				return true
			}
			d, hasData := dataOfRow(sub, row)
			return !hasData || yield(version{row, until}, d)
		}
		for key := range group.AllKeys(im.x, sub, nil, nil) {
			if !contents.IsExtentKey(key) && !streams.IsKey(key) {
				continue
			}
			var previous group.Row
			for row := range group.Versions(im.x, sub, key, 0, im.cut) {
				if !offer(previous, row.Since) {
					return
				}
				previous = row
			}
			if !offer(previous, hlc.Latest) {
				return
			}
		}
	}
}

// countUnlocatedDiscarded is countUnlocated for the versions that only an earlier moment needs. For example, the
// cluster may have left out data that failed its checksum, and have discarded that version since.
func (im *Image) countUnlocatedDiscarded(ctx context.Context, sub ids.Subgroup) (count int) {
	retained := fsmachine.Machine{}.Visible(im.x, im.names())
	points := map[hlc.Timestamp][]hlc.Timestamp{} // by cut
	for v, d := range im.allData(sub) {
		if ctx.Err() != nil {
			break
		}
		if v.until == hlc.Latest || retained(sub, v.indexed()) || len(im.locate(d)) > 0 {
			continue
		}
		// The round that has uploaded a version says which moments of the version's life were still retained.
		round := im.roundOf(v.Since)
		cut := im.cuts[round]
		if streams.IsKey(v.Key) { // a stream has no history, so only a cut can need the version
			if cut < v.until {
				count++
			}
			continue
		}
		if points[cut] == nil {
			points[cut] = append(retainedPoints(im.rulesAt(cut)), cut)
		}
		var previous hlc.Timestamp // the moments up to here are read as of their own rounds
		if round > 0 {
			previous = im.cuts[round-1]
		}
		if im.isIncluded(v, points[cut], previous) {
			count++
		}
	}
	return count
}

// countUnlocated counts the rows that a restore would import into a shard, and whose data is in no
// blob. It skips data that was purged or excluded.
func (im *Image) countUnlocated(sub ids.Subgroup) (count int) {
	isLeftOut := im.leftOut()
	for v := range im.versions(sub) {
		if d, hasData := dataOfRow(sub, v.Row); hasData {
			if len(im.locate(d)) == 0 && !retain.RulesOf(im.names()).Purged(contents.Owner(v.Key), hlc.Latest) &&
				!isLeftOut(v) {
				count++
			}
		}
	}
	return count
}

package archive

import (
	"cmp"
	"context"
	"maps"
	"path/filepath"
	"slices"

	"golang.org/x/sync/errgroup"

	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/backup/store"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/checksum"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/streams"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/group"
	"dfs/shards/move"
	"dfs/shards/placement"
	"dfs/shards/statemachine"
	"dfs/versionlog/record"
)

const (
	// importBytes limits the data in an import, so that the data and the list of its pieces fit
	// into one record of the log. A larger blob gets an import of its own. A piece is a blob as the
	// cluster imports it.
	importBytes = 3 << 19
	// importPieces and importRowBytes limit the time for which an import blocks the event loop of a
	// replica. No user waits for the cluster yet, but a replica that is silent for too long is
	// dropped from its group.
	importPieces, importRowBytes = 4096, 256 << 10
)

// A Cluster receives a restore. Its methods are those of package intake. Import is called concurrently.
type Cluster interface {
	Check(ctx context.Context, shards int) (now hlc.Timestamp, _ error)
	Survey(context.Context) (placement.Site, error)
	Begin(ctx context.Context, owner []ids.Group) (move uint64, _ error)
	Import(context.Context, control.ImportRequest) error
	Finish(context.Context, control.FinishRestoreRequest) error
}

// A Result describes what Restore or Extract has written.
type Result struct {
	At    hlc.Timestamp `json:"at"`    // in Unix nanoseconds
	Files int64         `json:"files"` // of all types, including directories
	Bytes int64         `json:"bytes"` // of data; for Restore, with history

	LeftOut []string `json:"left_out,omitempty"` // the excluded directories, which come back empty
	// Later is for the caller to set from Image.FindLag.
	Later *mountcall.Lag `json:"later,omitempty"`

	// Damage names the objects that could not be used. The next three fields say what the damage
	// has cost.
	Damage       []string `json:"damage,omitempty"`
	LostFiles    []string `json:"lost_files,omitempty"`    // paths from the root of the filesystem
	LostHistory  int      `json:"lost_history,omitempty"`  // other files of which some earlier version is lost
	LostPrograms []string `json:"lost_programs,omitempty"` // replicated objects and servers

	// Only Extract sets these fields.
	Failed []Failure `json:"failed,omitempty"`
	Outage string    `json:"outage,omitempty"` // why the target has not returned some packs; Failed lists the incomplete files
	// Withheld is the error of Outage, with its hint. It is a ThawError if any pack is archived.
	Withheld error `json:"-"`
}

func (r *Result) addDamage(err error) {
	if !slices.Contains(r.Damage, err.Error()) {
		r.Damage = append(r.Damage, err.Error())
	}
}

// Restore imports the filesystem at im.At into an empty cluster, with its history and its streams. Afterwards the
// image is of no further use. Damaged packs do not make Restore fail: the result lists them, and the files that
// need them are lost in the cluster (BA2).
//
// Restore leaves the cluster as it is if the image lacks a part of that moment (errs.Stale), needs archived packs
// (ThawError), or does not fit (NoRoomError). After a later failure, the cluster waits for another Restore, or until the
// restore is called off.
func (im *Image) Restore(ctx context.Context, to Cluster) (*Result, error) {
	if err := im.prepare(ctx); err != nil {
		return nil, err
	}
	now, err := to.Check(ctx, im.Shards)
	if err != nil {
		return nil, err
	}
	// The cluster's clock must be past all imported timestamps, or new writes would be older than
	// the restored versions. Later repairs advance im.clock by a nanosecond each, which is far less
	// than Begin takes.
	if now <= im.clock {
		return nil, hint.Add(errs.New(errs.Future, "the time of the cluster is %v, but the backup reaches to %v", now, im.cut),
			"correct the clocks of the nodes; see: dfs clock")
	}
	r := &restore{
		Image: im, to: to, imports: make([]uint64, im.Shards+1), result: &Result{At: im.At},
		damaged: map[int]bool{}, rejected: map[span]bool{},
		lost: map[ids.Subgroup]map[ids.Ino][]lostExtent{}, damagedFiles: map[ids.Ino]bool{},
	}
	r.result.LeftOut = im.exclusions(im.At).Paths(im.names())
	return r.result, r.run(ctx)
}

// A restore is the state of Image.Restore.
type restore struct {
	*Image
	to      Cluster
	owner   []ids.Group // by subgroup
	move    uint64      // for group.Step
	imports []uint64    // the number of imports so far, by subgroup
	result  *Result

	rowCosts []int64 // the sum of rowCost, by subgroup

	damaged   map[int]bool  // the packs that are missing or damaged as a whole
	rejected  map[span]bool // spans of other packs that fail their checksums
	unlocated bool          // some data is in no intact blob
	// lost has, for each file, its extents that have no data.
	lost map[ids.Subgroup]map[ids.Ino][]lostExtent
	// damagedFiles has the files for the result. The value is false if only their history lacks data.
	damagedFiles map[ids.Ino]bool
}

type lostExtent struct {
	generation   contents.Generation
	since, until hlc.Timestamp
}

func (r *restore) run(ctx context.Context) error {
	packs, err := r.findNeeds(ctx, 0)
	if err == nil {
		err = checkThawed(ctx, r.Image, packs, r.chain.progress)
	}
	if err == nil {
		r.owner, err = r.chooseOwners(ctx, packs)
	}
	if err == nil {
		r.move, err = r.to.Begin(ctx, r.owner)
	}
	if err == nil {
		err = r.importData(ctx, packs)
	}
	if err == nil && r.unlocated {
		err = r.giveUp()
	}
	if err == nil {
		err = r.importRows(ctx)
	}
	if err = cmp.Or(err, r.x.Err()); err != nil {
		return err
	}
	r.result.Files = int64(namespace.Count(r.names()))
	r.result.LostFiles = append(r.result.LostFiles, r.purged...)
	return r.to.Finish(ctx, control.FinishRestoreRequest{Move: r.move, Imports: r.imports, Born: r.Born})
}

// piece returns the group.Piece.LSN of a blob: a made-up log position by which the imported rows
// refer to the blob. The group translates it to the real position. The numbers ascend in the order
// of the packs.
func (b blob) piece() uint64 { return uint64(b.pack+1)<<32 | uint64(b.off) }

// importData gives each group the blobs that its rows refer to. A chain may have the same data
// twice, for example if two groups have each uploaded a reflink copy. So if a pass finds damage, a
// further pass takes the affected data from other blobs.
func (r *restore) importData(ctx context.Context, packs []int) error {
	for pass := 0; ; pass++ {
		faults := len(r.damaged) + len(r.rejected)
		err := r.importPacks(ctx, packs, pass)
		if err != nil || len(r.damaged)+len(r.rejected) == faults {
			return err
		}
		packs, err = r.findNeeds(ctx, pass+1)
		if err != nil {
			return err
		}
	}
}

// choose returns the first span that has the data d and is not known to be damaged.
func (r *restore) choose(d rowData) (_ span, ok bool) {
	for _, s := range r.locate(d) {
		if !r.damaged[s.blob.pack] && !r.rejected[s] {
			return s, true
		}
	}
	return span{}, false
}

// findNeeds adds the spans that no earlier pass has needed to the needTable, and returns their packs in ascending
// order. It also sets the rowCosts of the shards.
func (r *restore) findNeeds(ctx context.Context, pass int) ([]int, error) {
	r.rowCosts = make([]int64, r.Shards+1)
	packs := map[int]bool{}
	needs := map[string]int{} // the pack of each key
	store := func(tx *index.Tx) {
		for key, number := range needs {
			if w := tx.Writer(needTable, r.cut); pass == 0 || !has(w, []byte(key)) {
				w.PutUnversioned([]byte(key), appendUint32s(nil, pass))
				packs[number] = true
			}
		}
		clear(needs)
	}
	for sub := range r.shards() {
		for v := range r.versions(sub) {
			r.rowCosts[sub] += rowCost(v.Key, v.Value)
			d, hasData := dataOfRow(sub, v.Row)
			if !hasData {
				continue
			}
			s, ok := r.choose(d)
			if !ok {
				r.unlocated = true
				continue
			}
			needs[string(appendUint32s(s.key(), int(sub)))] = s.blob.pack
			if len(needs) == txRows {
				if err := cmp.Or(r.commit(store), ctx.Err()); err != nil {
					return nil, err
				}
			}
		}
	}
	err := r.commit(store)
	return slices.Sorted(maps.Keys(packs)), err
}

// A need is a blob that a restore imports.
type need struct {
	blob  blob
	spans []span         // the ranges of the blob that rows refer to
	subs  []ids.Subgroup // the shards that have such rows
}

// needsOf returns what a pass needs of a pack.
func (r *restore) needsOf(pack, pass int) (needs []need) {
	r.scanNeeds(pack, func(s span, rest, value []byte) bool {
		if uint32At(value, 0) != pass {
			return true
		}
		if len(needs) == 0 || needs[len(needs)-1].blob != s.blob {
			needs = append(needs, need{blob: s.blob})
		}
		n := &needs[len(needs)-1]
		if len(n.spans) == 0 || n.spans[len(n.spans)-1] != s {
			n.spans = append(n.spans, s)
		}
		if sub := ids.Subgroup(uint32At(rest, 0)); !slices.Contains(n.subs, sub) {
			n.subs = append(n.subs, sub)
		}
		return true
	})
	return needs
}

// take notes the damaged spans of a blob, and returns the blob's bytes unless all spans are
// damaged. Importing a partly damaged blob is safe, because choose points no row at a rejected
// span.
func (r *restore) take(p *pack, n need) (data []byte) {
	for _, s := range n.spans {
		whole, damage := p.blobWith(s)
		if damage == nil {
			data = whole
			continue
		}
		r.result.addDamage(damage)
		if p.damage != nil {
			r.damaged[s.blob.pack] = true
		} else {
			r.rejected[s] = true
		}
	}
	return data
}

// carrier returns the one shard through which a group imports all of its data. The rows of the
// group's other shards refer to the carrier's pieces, so data that several files share is stored
// once in the group.
func (r *restore) carrier(g ids.Group) ids.Subgroup {
	return ids.Subgroup(1 + slices.Index(r.owner[1:], g))
}

// importPacks imports what a pass needs of some packs.
func (r *restore) importPacks(ctx context.Context, packs []int, pass int) error {
	done := r.result.Bytes
	for _, number := range packs {
		for _, n := range r.needsOf(number, pass) {
			r.result.Bytes += int64(n.blob.len)
		}
	}
	s := r.newSender(ctx)
	batches := map[ids.Group]*batch{}
	err := r.eachPack(s.ctx, packs, func(number int, p *pack) error {
		for _, n := range r.needsOf(number, pass) {
			done += int64(n.blob.len)
			data := r.take(p, n)
			if data == nil {
				continue
			}
			for _, g := range r.owners(n) {
				if batches[g] == nil {
					batches[g] = &batch{sub: r.carrier(g)}
				}
				if err := s.addPiece(batches[g], n.blob.piece(), data); err != nil {
					return err
				}
			}
		}
		r.chain.progress("restoring the data", done, r.result.Bytes)
		return nil
	})
	for _, b := range batches {
		if err == nil {
			err = s.send(b)
		}
	}
	return s.finish(withWayOut(err))
}

// withWayOut adds a hint to the error of an unreadable pack. A restore cannot do without such a pack by
// itself, because the cluster would lose for good the files that the pack may still have (BA6).
func withWayOut(err error) error {
	if store.Judge(err) != store.Unreadable {
		return err
	}
	advice := cmp.Or(hint.Of(err), "try again later") + "; dfs backup get writes the files that do not need this object"
	if store.MayBePermanent(err) {
		advice = "try again later, or restore a moment from before the upload of this object; " +
			"if the store can never return the object, delete it, and the restore lists its files as lost"
	}
	return hint.Add(err, "%s", advice)
}

// place returns where the data of a row is among the imported pieces. ok is false if it is missing.
func (r *restore) place(d rowData) (ref statemachine.DataRef, ok bool) {
	s, ok := r.choose(d)
	return statemachine.DataRef{LSN: s.blob.piece(), Off: s.off, Len: s.len, Sum: checksum.Sum{CRC: d.crc}}, ok
}

// giveUp deals with the data that is in no intact blob, and adds its cost to the result.
func (r *restore) giveUp() error {
	for sub := range r.shards() {
		if err := r.giveUpMissing(sub); err != nil {
			return err
		}
	}
	if err := r.giveUpChunks(); err != nil {
		return err
	}
	for _, ino := range slices.Sorted(maps.Keys(r.damagedFiles)) {
		r.noteLoss(ino, r.damagedFiles[ino])
	}
	result := r.result
	if len(result.Damage) == 0 && len(result.LostFiles)+result.LostHistory+len(result.LostPrograms) > 0 {
		result.addDamage(errNoData)
	}
	return nil
}

// giveUpMissing marks the files and streams of a shard as lost if some of their data is missing.
// Merely dropping the extents would leave holes, and applications would read zeros without an error
// (BA1).
func (r *restore) giveUpMissing(sub ids.Subgroup) error {
	files := map[ids.Ino][]lostExtent{}
	lostStreams := map[streams.ID]bool{}
	isLeftOut := r.leftOut()
	missed := map[ids.Ino]bool{} // the files that lack data for another reason than an exclusion
	for v := range r.versions(sub) {
		id, hasData := dataOfRow(sub, v.Row)
		if _, ok := r.place(id); ok || !hasData || contents.IsChunkKey(v.Key) {
			continue
		}
		if streams.IsKey(v.Key) {
			lostStreams[streams.IDOf(v.Key)] = true
		} else if e, err := contents.DecodeExtent(v.Key, v.Value); err == nil {
			files[e.Ino] = append(files[e.Ino], lostExtent{e.Generation, v.Since, v.until})
			missed[e.Ino] = missed[e.Ino] || len(r.locate(id)) > 0 || !isLeftOut(v)
		}
	}
	for id := range lostStreams {
		if !slices.Contains(r.result.LostPrograms, id.Name) {
			r.result.LostPrograms = append(r.result.LostPrograms, id.Name)
		}
		if err := r.repair(sub, func(w index.Writer, at hlc.Timestamp) { streams.Lose(w, id, at) }); err != nil {
			return err
		}
	}
	var current []ids.Ino // the files whose present contents are lost
	for _, ino := range slices.Sorted(maps.Keys(files)) {
		attr, exists := contents.Stat(r.x.At(sub, hlc.Latest), ino)
		isCurrent := exists && overlapsLost(files[ino], attr.Generation, r.clock, hlc.Latest)
		if missed[ino] {
			r.damagedFiles[ino] = isCurrent
		}
		if isCurrent {
			current = append(current, ino)
		} else if exists {
			// Only the file's history lacks data. importable marks the past versions of the attributes
			// as lost, but never the current version. A defragmentation replaces extents without a new
			// version of the attributes, so the current version may span the lost extents too. Write
			// the attributes again, so that this version becomes a past version.
			err := r.repair(sub, func(w index.Writer, _ hlc.Timestamp) { w.Put(contents.AttrKey(ino), attr.Encode()) })
			if err != nil {
				return err
			}
		}
	}
	r.lost[sub] = files
	return r.markLost(sub, current)
}

func overlapsLost(extents []lostExtent, generation contents.Generation, since, until hlc.Timestamp) bool {
	return slices.ContainsFunc(extents, func(e lostExtent) bool {
		return e.generation == generation && e.since < until && since < e.until
	})
}

// noteLoss adds a file to the result. It skips a file that was purged while it was open, because
// the user has asked for that data to be gone.
func (r *restore) noteLoss(ino ids.Ino, isCurrent bool) {
	if retain.RulesOf(r.names()).Purged(ino, hlc.Latest) {
		return
	}
	if path, ok := pathOf(r.names(), ino); ok && isCurrent {
		r.result.LostFiles = append(r.result.LostFiles, path)
	} else {
		r.result.LostHistory++
	}
}

// pathOf returns one path of a file that is not a directory.
func pathOf(names index.Reader, ino ids.Ino) (path string, ok bool) {
	namespace.Links(names, ino, func(dir ids.Ino, name string) bool {
		path, ok = pathOfDir(names, dir)
		if ok {
			path = filepath.Join(path, name)
		}
		return !ok
	})
	return path, ok
}

func (r *restore) importRows(ctx context.Context) (err error) {
	s := r.newSender(ctx)
	for sub := range r.subgroups() {
		b := &batch{sub: sub}
		for v := range r.versions(sub) {
			if err := s.addRow(b, r.importable(b, v)); err != nil {
				return s.finish(err)
			}
		}
		if err := s.send(b); err != nil {
			return s.finish(err)
		}
	}
	return s.finish(nil)
}

// importable returns a version as the cluster gets it. If the version's data came in through the
// group's carrier, importable adds a reference to that piece to b.
//
// An extent without data becomes a deletion, which alone would read as a hole. So each past version
// of the file's attributes that overlaps such an extent is marked as lost, and reads of that
// version fail (BA1).
func (r *restore) importable(b *batch, v version) group.Row {
	if b.sub == ids.Namespace {
		return v.Row
	}
	if id, hasData := dataOfRow(b.sub, v.Row); hasData {
		ref, ok := r.place(id)
		if !ok {
			return group.Row{Key: v.Key, Since: v.Since, Deleted: true}
		}
		v.Value = fsmachine.Machine{}.Relocate(b.sub, v.Key, v.Value, ref)
		shared := group.Piece{LSN: ref.LSN, With: r.carrier(r.owner[b.sub])}
		if n := len(b.pieces); shared.With != b.sub && (n == 0 || b.pieces[n-1] != shared) {
			b.pieces = append(b.pieces, shared)
		}
	} else if lost := r.lost[b.sub][contents.Owner(v.Key)]; len(lost) > 0 && !v.Deleted && v.until != hlc.Latest {
		a, err := contents.DecodeAttr(v.Value)
		if contents.IsAttrKey(v.Key) && err == nil && overlapsLost(lost, a.Generation, v.Since, v.until) {
			a.Lost = true
			a.Size = contents.LostSize
			a.Bytes = 0
			a.Extents = 0
			v.Value = a.Encode()
		}
	}
	return v.Row
}

// A batch is the next import of a subgroup.
type batch struct {
	sub      ids.Subgroup
	pieces   []group.Piece
	data     []byte
	rows     []group.Row
	rowBytes int
}

// A sender submits imports in the background, those of each group in order.
type sender struct {
	restore *restore
	ctx     context.Context // ends when an import fails
	running *errgroup.Group
	queues  map[ids.Group]chan control.ImportRequest
	rows    int64
}

func (r *restore) newSender(ctx context.Context) *sender {
	running, ctx := errgroup.WithContext(ctx)
	return &sender{restore: r, ctx: ctx, running: running, queues: map[ids.Group]chan control.ImportRequest{}}
}

func (s *sender) addPiece(b *batch, piece uint64, data []byte) error {
	// The log cannot erase a range that is shorter than record.MinErase. With this padding, a later
	// purge can erase even a tiny piece while its neighbours are in use.
	padded := len(data)
	if padded < importBytes {
		padded += (record.MinErase - padded%record.MinErase) % record.MinErase
	}
	if len(b.data)+padded > importBytes || len(b.pieces) == importPieces {
		if err := s.send(b); err != nil {
			return err
		}
	}
	if b.data == nil {
		b.data = make([]byte, 0, max(importBytes, padded))
	}
	b.pieces = append(b.pieces, group.Piece{LSN: piece, Len: padded})
	b.data = append(b.data, data...)[:len(b.data)+padded]
	return nil
}

func (s *sender) addRow(b *batch, row group.Row) error {
	b.rows = append(b.rows, row)
	b.rowBytes = b.rowBytes + 32 + len(row.Key) + len(row.Value)
	s.rows += int64(len(row.Key) + len(row.Value))
	if b.rowBytes < importRowBytes {
		return nil
	}
	s.restore.chain.progress("restoring the metadata", s.rows, 0)
	return s.send(b)
}

// send queues the import of a batch, unless the batch is empty, and then resets the batch.
func (s *sender) send(b *batch) error {
	if len(b.pieces)+len(b.rows) == 0 {
		return nil
	}
	step := group.Step{
		Action: group.Import, Move: s.restore.move, Attempt: move.ImportAttempt, Seq: s.restore.imports[b.sub],
		Pieces: b.pieces, Rows: b.rows,
	}
	req := control.ImportRequest{Group: s.restore.owner[b.sub], Sub: b.sub, Step: step.Encode(), Data: b.data}
	s.restore.imports[b.sub]++
	*b = batch{sub: b.sub}
	select {
	case s.queue(req.Group) <- req:
		return nil
	case <-s.ctx.Done():
		return s.ctx.Err()
	}
}

func (s *sender) queue(g ids.Group) chan<- control.ImportRequest {
	if s.queues[g] == nil {
		queue := make(chan control.ImportRequest, 1)
		s.queues[g] = queue
		s.running.Go(func() error {
			for req := range queue {
				if err := s.restore.to.Import(s.ctx, req); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return s.queues[g]
}

// finish waits for the queued imports. It returns the error of the first failed import, or else
// err. A failed import cancels s.ctx, so err may be just a consequence.
func (s *sender) finish(err error) error {
	for _, queue := range s.queues {
		close(queue)
	}
	return cmp.Or(s.running.Wait(), err)
}

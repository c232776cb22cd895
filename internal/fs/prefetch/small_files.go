package prefetch

import (
	"context"
	"math/bits"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
	"dfs/shards/wire"
)

const (
	// maxSmallFile is the size of the largest file that the mount fetches before it is read.
	maxSmallFile = 64 << 10
	// minCharge is what a smaller file counts towards the limits below. A replica needs about as
	// long for one byte as for a page.
	minCharge = 4 << 10
	// maxSmallBytes bounds the files that the mount has fetched or asked for, and that no program
	// has read yet. One directory may take half.
	maxSmallBytes = 8 << 20
	// aheadPerRead is by how much each file that is read raises the bytes that the mount fetches
	// ahead in its directory. A program that reads only two files thus causes little work.
	aheadPerRead = 128 << 10
	// maxSweeps bounds the directories in which the mount follows the reads.
	maxSweeps = 64
	// maxDirsAhead bounds the directories whose first files the mount fetches before a program that
	// walks a tree has reached them.
	maxDirsAhead = 16

	// The mount stops fetching ahead while smallFiles.waste exceeds maxWaste. The waste shrinks by
	// the charge of each fetched file that is read, and by wastePerSecond. Without that bound, random
	// reads in many directories would fetch dozens of files for each one that is read.
	maxWaste       = maxSmallBytes / 2
	wastePerSecond = 1 << 20
	// fetchPatience bounds the wait of a read for a fetch. The fetch may be stuck on another file,
	// such as a damaged one. The read then asks for its own file.
	fetchPatience = 100 * time.Millisecond
)

// smallFiles holds the contents that the mount has fetched ahead of its programs. Prefetcher.mu
// guards it.
type smallFiles struct {
	files  map[ids.Ino]*smallFile
	bytes  int      // the sum of the charges of files
	sweeps []*sweep // least recently used first

	waste   float64 // the charges of files that were dropped unread, as of wasteAt; see maxWaste
	wasteAt time.Duration
}

// A smallFile is a file that the mount has fetched, or is fetching.
type smallFile struct {
	sweep   *sweep
	charge  int
	arrived bool
	version contents.Attr // of data; see versionOf
	data    []byte
}

// A sweep follows the reads of small files in one directory, for as long as its lease lasts. It
// fetches each file at most once, whatever the order of the reads. The directory gets a new sweep if
// programs have read in maxSweeps other directories meanwhile.
type sweep struct {
	dir    ids.Ino
	trail  trail
	reads  int  // 0 if the mount only expects a program to reach the directory
	misses uint // reads of files that the sweep had not reached
	used   time.Duration
	bytes  int // the sweep's part of smallFiles.bytes

	listing bool             // listSweep is running
	order   []ids.Ino        // the files that the sweep has not reached, as the program is likely to read them
	unread  map[ids.Ino]bool // the files that were neither read nor fetched; nil before the first listing
}

// TakeFile returns all contents of the file c.For if the mount has fetched them ahead, and their
// version. The contents may be out of date: the caller must compare the version with CachedVersion,
// under a lease. c is the file's claim on Contents.
//
// TakeFile also counts the read, and may fetch further files of c.Dir in the background. It waits
// for up to 100 ms if the file is on its way. The mount gives out each file only once, because the
// kernel keeps the pages.
func (p *Prefetcher) TakeFile(ctx index.Scope, c namespace.Claim) (data []byte, version contents.Attr, ok bool) {
	if _, small := p.CachedVersion(c.For); !small || !p.noteSmallRead(c) {
		return nil, version, false
	}
	file := p.takeSmallFile(ctx, c)
	if file == nil {
		return nil, version, false
	}
	return file.data, file.version, true
}

// CachedVersion returns the version of a remote file in the router's cache. small is false if the
// file is not worth fetching, or if the cache lacks its attributes. CachedVersion does not block.
func (p *Prefetcher) CachedVersion(ino ids.Ino) (_ contents.Attr, small bool) {
	row, cached := p.router.Cached(ids.ShardOf(ino, p.cfg.Shards), contents.AttrKey(ino))
	if !cached {
		return contents.Attr{}, false
	}
	return versionOf(row)
}

// versionOf returns a file's attributes without the access time, which a read changes. Every change
// of the contents sets the ctime to the timestamp of its operation. So two states with the same
// version have the same bytes.
func versionOf(row []byte) (_ contents.Attr, small bool) {
	a, err := contents.DecodeAttr(row)
	a.Atime = 0
	return a, err == nil && a.Size > 0 && a.Size <= maxSmallFile && !a.Lost && !a.Fragmented()
}

// noteSmallRead advances the sweep of a directory. It returns false if the directory has no lease.
func (p *Prefetcher) noteSmallRead(c namespace.Claim) (leased bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.hasContents(c.Dir) {
		return false
	}
	now := p.cfg.Monotonic()
	s := p.small.use(c.Dir, now)
	if s.trail.current == c.For { // a file may take several reads
		return true
	}
	s.trail = trail{previous: s.trail.current, current: c.For}
	s.reads++
	switch {
	case s.listing || p.small.isWasteful(now):
	case s.unread == nil && (s.reads > 1 || p.small.isWalking(now)): // the sweep begins
		p.startListingLocked(s)
	case s.reads == 1 && p.small.dirsAhead(now) > 0: // the walk has used up many expected directories
		p.startListingLocked(s)
	default:
		p.fetchAheadLocked(s)
	}
	return true
}

// takeSmallFile removes a file from those that the mount has fetched, or returns nil.
func (p *Prefetcher) takeSmallFile(ctx index.Scope, c namespace.Claim) *smallFile {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.small.find(c.Dir)
	if s == nil {
		return nil
	}
	settled := func() bool {
		file := p.small.files[c.For]
		return file == nil && !s.listing || file != nil && file.arrived
	}
	if !settled() {
		tasks.Unlocked(&p.mu, func() {
			_ = ctx.Wait(func(ctx context.Context) error { // after an interruption, the caller's own read fails
				ctx, cancel := p.tasks.WithTimeout(ctx, fetchPatience)
				defer cancel()
				p.mu.Lock()
				defer p.mu.Unlock()
				_ = p.tasks.Until(ctx, &p.mu, &p.changed, settled)
				return nil
			})
		})
	}
	file := p.small.files[c.For]
	p.small.forget(c.For)
	if s.unread[c.For] {
		delete(s.unread, c.For)
		// The guess at the order may be wrong: the files 0 and 1 also follow each other by name, but
		// 10 comes next. The sweep guesses again ever more rarely, since reads may be random.
		s.misses++
		if bits.OnesCount(s.misses) == 1 && !s.listing && !p.small.isWasteful(p.cfg.Monotonic()) {
			p.startListingLocked(s)
		}
	}
	if file == nil || !file.arrived {
		return nil
	}
	p.small.addWaste(-file.charge, p.cfg.Monotonic())
	return file
}

func (p *Prefetcher) startListingLocked(s *sweep) {
	s.listing = true
	from := s.trail
	dirsAhead := p.small.dirsAhead(p.cfg.Monotonic())
	p.tasks.Go(func() { p.listSweep(s, from, dirsAhead) })
}

// listSweep orders the files of a sweep's directory, and starts the fetches that are due. It also
// begins sweeps in up to dirsAhead directories that are likely to follow, so that the files of
// many small directories share each request.
func (p *Prefetcher) listSweep(s *sweep, from trail, dirsAhead int) {
	limited, cancel := p.tasks.WithTimeout(context.Background(), surveyTimeout)
	defer cancel()
	ctx := index.NewScope(limited)
	files, order := from.ahead(p.listLeased(ctx, s.dir, namespace.Regular))
	dirs := p.dirsAfter(ctx, s.dir, order, dirsAhead)
	filesAhead := make([][]entry, len(dirs))
	for i, dir := range dirs {
		filesAhead[i] = p.listLeased(ctx, dir, namespace.Regular)
		slices.SortFunc(filesAhead[i], order)
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	defer p.changed.Broadcast()
	s.listing = false
	if p.small.find(s.dir) != s {
		return
	}
	s.setOrder(files)
	delete(s.unread, from.previous)
	due := []*sweep{s}
	for i, dir := range dirs {
		if p.small.find(dir) == nil && p.hasContents(dir) && p.canFetchAny(filesAhead[i]) {
			next := p.small.use(dir, p.cfg.Monotonic())
			next.setOrder(filesAhead[i])
			due = append(due, next)
		}
	}
	p.fetchAheadLocked(due...)
}

// canFetchAny reports whether some file is small according to the router's cache. While a survey is
// still fetching the attributes of a directory's files, a sweep would pass over all of them.
func (p *Prefetcher) canFetchAny(files []entry) bool {
	return slices.ContainsFunc(files, func(file entry) bool {
		_, small := p.CachedVersion(file.ino)
		return small
	})
}

func (p *Prefetcher) hasContents(dir ids.Ino) bool {
	return p.leases.Held(dir).Parts&namespace.Contents != 0
}

// listLeased returns the entries of one type in a directory with a lease on Contents. Like a
// survey, listLeased leaves out a directory with more than surveyEntries, whose files have no
// attributes in the router's cache.
func (p *Prefetcher) listLeased(ctx index.Scope, dir ids.Ino, wanted namespace.Type) []entry {
	if !p.hasContents(dir) || len(p.FetchListings(ctx, []ids.Ino{dir})) == 0 {
		return nil
	}
	return listEntries(p.router.Applied(ctx, ids.Namespace), dir, wanted)
}

// dirsAfter returns up to limit directories that follow dir in a depth-first walk with the given
// order. It climbs and descends only through directories with a lease on Contents.
func (p *Prefetcher) dirsAfter(ctx index.Scope, dir ids.Ino, order visitOrder, limit int) (dirs []ids.Ino) {
	// descend visits the subdirectories of parent that follow done, or all if done is 0.
	var descend func(parent, done ids.Ino)
	descend = func(parent, done ids.Ino) {
		subdirs := p.listLeased(ctx, parent, namespace.Directory)
		slices.SortFunc(subdirs, order)
		for _, sub := range subdirs[indexOf(subdirs, done)+1:] {
			if len(dirs) < limit {
				dirs = append(dirs, sub.ino)
			}
			if len(dirs) == limit {
				return
			}
			descend(sub.ino, 0)
		}
	}
	// The climb is bounded too: rows that were cached at different times may show a cycle.
	var done ids.Ino
	for range limit {
		if len(dirs) == limit || dir == done || !p.hasContents(dir) {
			break
		}
		descend(dir, done)
		inode, err := namespace.Stat(p.router.Applied(ctx, ids.Namespace), dir)
		if err != nil {
			break
		}
		done = dir
		dir = inode.Parent
	}
	return dirs
}

// setOrder sets the order in which a sweep fetches its files. The first call also marks the files as unread.
func (s *sweep) setOrder(files []entry) {
	first := s.unread == nil
	if first {
		s.unread = map[ids.Ino]bool{}
	}
	s.order = nil
	for _, file := range files {
		s.order = append(s.order, file.ino)
		if first {
			s.unread[file.ino] = true
		}
	}
}

// window returns how many bytes a sweep may fetch ahead.
func (s *sweep) window() int { return min(max(s.reads, 2)*aheadPerRead, maxSmallBytes/2) }

// isDue reports whether a sweep should fetch more. It waits until half of its window is free, so
// that many files share each request.
func (s *sweep) isDue() bool { return len(s.order) > 0 && s.bytes <= s.window()/2 }

// A fetch is one request for files of one group.
type fetch struct {
	group ids.Group
	inos  []ids.Ino
	files []*smallFile
	spans []wire.Span
	bytes int
}

// fetchAheadLocked asks for the next files of those sweeps that are due.
func (p *Prefetcher) fetchAheadLocked(sweeps ...*sweep) {
	var fetches []*fetch
	for _, s := range sweeps {
		if s.isDue() {
			fetches = p.planFetchesLocked(fetches, s)
		}
	}
	// Each request has its own goroutine, so that a group that hangs delays no file of another group.
	for _, f := range fetches {
		p.tasks.Go(func() { p.fetchSmallFiles(f) })
	}
}

// planFetchesLocked adds the next files of a sweep to fetches.
func (p *Prefetcher) planFetchesLocked(fetches []*fetch, s *sweep) []*fetch {
	p.small.makeRoom(s.window()-s.bytes, p.cfg.Monotonic())
	if p.small.bytes > maxSmallBytes-aheadPerRead {
		return fetches
	}
	for len(s.order) > 0 && s.bytes < s.window() && p.small.bytes+maxSmallFile <= maxSmallBytes {
		ino := s.order[0]
		s.order = s.order[1:]
		version, small := p.CachedVersion(ino)
		wanted := small && s.unread[ino] && p.small.files[ino] == nil
		delete(s.unread, ino) // a file may have several names
		if !wanted {
			continue
		}
		file := &smallFile{sweep: s, charge: max(int(version.Size), minCharge)}
		p.small.add(ino, file)
		p.fetchedBytes += uint64(version.Size)
		sub := ids.ShardOf(ino, p.cfg.Shards)
		group, _ := p.router.Locate(sub)
		// A quarter of each response is left for the attributes.
		i := slices.IndexFunc(fetches, func(f *fetch) bool {
			return f.group == group && f.bytes+file.charge <= wire.MaxFetchBytes*3/4
		})
		if i < 0 {
			i = len(fetches)
			fetches = append(fetches, &fetch{group: group})
		}
		f := fetches[i]
		f.inos = append(f.inos, ino)
		f.files = append(f.files, file)
		f.spans = append(f.spans, wire.Span{
			Sub: sub, Key: contents.AttrKey(ino), Query: contents.ReadRequest(ino, 0), Limit: int(version.Size),
		})
		f.bytes += file.charge
	}
	return fetches
}

// fetchSmallFiles makes one request, and keeps the files that have arrived whole.
func (p *Prefetcher) fetchSmallFiles(f *fetch) {
	ctx, cancel := p.tasks.WithTimeout(context.Background(), surveyTimeout)
	defer cancel()
	answers := p.router.Fetch(ctx, f.spans)
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, answer := range answers {
		file := f.files[i]
		version, small := versionOf(answer.Row)
		switch {
		case p.small.files[f.inos[i]] != file: // the lease has ended, or the reader has not waited
		case !small || version.Size != int64(len(answer.Data)):
			p.small.forget(f.inos[i])
		default:
			file.arrived = true
			file.version = version
			file.data = answer.Data
		}
	}
	p.changed.Broadcast()
}

// find returns the sweep of a directory, or nil.
func (m *smallFiles) find(dir ids.Ino) *sweep {
	for _, s := range m.sweeps {
		if s.dir == dir {
			return s
		}
	}
	return nil
}

// use returns the sweep of a directory, which it adds if necessary, and marks the sweep as used.
func (m *smallFiles) use(dir ids.Ino, now time.Duration) *sweep {
	s := m.find(dir)
	if s == nil {
		s = &sweep{dir: dir}
		if len(m.sweeps) == maxSweeps {
			m.forgetDir(m.sweeps[0].dir, now)
		}
	}
	s.used = now
	m.sweeps = append(slices.DeleteFunc(m.sweeps, func(o *sweep) bool { return o == s }), s)
	return s
}

// makeRoom ends idle sweeps until there is room for some more bytes. A sweep that is in use keeps
// its files. Otherwise several programs would each drop what the others are about to read.
func (m *smallFiles) makeRoom(bytes int, now time.Duration) {
	for m.bytes+bytes > maxSmallBytes && len(m.sweeps) > 1 && now-m.sweeps[0].used > demandWindow {
		m.forgetDir(m.sweeps[0].dir, now)
	}
}

// count returns the number of directories in which programs have read within demandWindow, and of
// those that the mount has lately expected them to reach.
func (m *smallFiles) count(now time.Duration) (reached, expected int) {
	for _, s := range m.sweeps {
		switch {
		case now-s.used > demandWindow:
		case s.reads > 0:
			reached++
		default:
			expected++
		}
	}
	return reached, expected
}

// isWalking reports whether programs are reading in several directories. A sweep then begins with
// the first read in its directory instead of the second.
func (m *smallFiles) isWalking(now time.Duration) bool {
	reached, _ := m.count(now)
	return reached >= walkSubdirs
}

// dirsAhead returns how many directories the mount should look ahead now, or 0. The number grows
// with the walk. Like isDue, dirsAhead waits until programs have reached half of the expected
// directories.
func (m *smallFiles) dirsAhead(now time.Duration) int {
	reached, expected := m.count(now)
	wanted := min(2*reached, maxDirsAhead)
	if reached < walkSubdirs || expected > wanted/2 {
		return 0
	}
	return wanted
}

// addWaste brings m.waste up to date, and adds bytes, which may be negative.
func (m *smallFiles) addWaste(bytes int, now time.Duration) {
	left := max(m.waste-(now-m.wasteAt).Seconds()*wastePerSecond, 0)
	m.waste = max(left+float64(bytes), 0)
	m.wasteAt = now
}

func (m *smallFiles) isWasteful(now time.Duration) bool {
	m.addWaste(0, now)
	return m.waste > maxWaste
}

func (m *smallFiles) add(ino ids.Ino, file *smallFile) {
	m.files[ino] = file
	m.bytes += file.charge
	file.sweep.bytes += file.charge
}

// forget drops a file, if the mount has fetched it or asked for it.
func (m *smallFiles) forget(ino ids.Ino) {
	if file := m.files[ino]; file != nil {
		delete(m.files, ino)
		m.bytes -= file.charge
		file.sweep.bytes -= file.charge
	}
}

// forgetDir ends the sweep of a directory, if it has one, and drops the sweep's files.
func (m *smallFiles) forgetDir(dir ids.Ino, now time.Duration) {
	s := m.find(dir)
	if s == nil {
		return
	}
	m.sweeps = slices.DeleteFunc(m.sweeps, func(o *sweep) bool { return o == s })
	s.order = nil
	m.addWaste(s.bytes, now)
	for ino, file := range m.files {
		if file.sweep == s {
			m.forget(ino)
		}
	}
}

package archive

import (
	"slices"
	"sync"
	"time"

	"dfs/internal/backup/format"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

const (
	// maxAhead bounds the data of a file that is downloaded ahead of its reader.
	maxAhead = 2 * windowBytes
	// minStream is how much a program must read in sequence before it is taken to copy the file.
	minStream = 64 << 10
	// maxLate is how far behind the others a read may be, and still belong to their stream. The
	// kernel sends several reads at a time, and they overtake each other.
	maxLate = 4 << 20
	// maxStreams bounds the files whose readers are followed.
	maxStreams = 64
	// maxPause is the time after which a stream or a tour counts as abandoned.
	maxPause = time.Minute

	// minTour is the number of files that must need a new pack before a program is taken to copy a tree.
	minTour = 4
	// tourAdvance is what a tour may download ahead, beyond the bytes of the packs that it has used.
	tourAdvance = 2 * format.PackBytes
	// fetchSteps and markSteps bound the entries of directories that one read passes; see walk.
	fetchSteps, markSteps = 256, 4096
	// maxWalkDirs bounds the directories that a walk remembers.
	maxWalkDirs = 1 << 15
)

// A readAhead tells a packCache what the readers of a View will need next. It is safe for concurrent use.
//
// It follows streams, which read a file in sequence, and a tour, which reads the files of a tree.
// For both it does two things. It downloads the next packs, so that a copy does not wait for one
// request after another. And once the cache is half full, it marks much more data as wanted,
// which costs no download; see shelf.
//
// Readers earn their read-ahead. So a program that reads at random, or stops early, causes
// downloads only in proportion to what it has read.
type readAhead struct {
	im    *Image
	packs *packCache

	mu      sync.Mutex
	streams []*stream // the least recently used first
	tour    tour
}

func newReadAhead(im *Image, packs *packCache) *readAhead { return &readAhead{im: im, packs: packs} }

// follow is told of a read: of its fragments, and of the requests for them.
func (a *readAhead) follow(f file, fragments []fragment, requests []*request) {
	if len(fragments) == 0 {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	var newBytes int64
	for _, r := range requests {
		if r.isNew {
			newBytes += a.im.packSizes[r.span.blob.pack]
		}
	}
	a.followStream(f, fragments)
	if fragments[0].fileOff == 0 {
		a.followTour(f, sizeOf(fragments), newBytes)
	}
}

// room returns what a fragment counts in a lead: at least a block, as on the shelf.
func (f fragment) room() int64 { return int64(max(f.len, blockBytes)) }

func (f fragment) end() int64 { return f.fileOff + int64(f.len) }

func sizeOf(fragments []fragment) (sum int64) {
	for _, f := range fragments {
		sum += f.room()
	}
	return sum
}

// A stream is the reads of one file. Its amounts count only data, because cp skips the holes of a sparse file.
type stream struct {
	ino  ids.Ino
	at   hlc.Timestamp
	end  int64     // the offset up to which the reader has come
	last time.Time // of a read
	// earned is the bytes that were read, less the bytes that were skipped. A jump back resets it.
	earned          int64
	skipped         int64
	fetched, marked lead
}

// A lead is how far read-ahead has come in a file.
type lead struct {
	off   int64 // in the file
	bytes int64 // between the reader and off
}

// pass records that the reader has moved over some bytes, up to an offset.
func (l *lead) pass(bytes, off int64) {
	l.bytes = max(l.bytes-bytes, 0)
	if off >= l.off {
		*l = lead{off: off}
	}
}

// extend calls fn for the next spans of a file, until the lead has some bytes.
func (a *readAhead) extend(f file, l *lead, bytes int64, fn func(span)) {
	if l.bytes >= bytes {
		return
	}
	from := l.off
	l.off = f.Size
	// The reader itself reports data that is missing.
	_ = a.im.eachFragment(f, from, f.Size-from, func(fr fragment) bool {
		fn(fr.spans[0])
		l.bytes += fr.room()
		if l.bytes >= bytes {
			l.off = fr.end()
		}
		return l.bytes < bytes
	})
}

func (a *readAhead) streamOf(f file) *stream {
	s := &stream{ino: f.ino, at: f.at}
	if i := slices.IndexFunc(a.streams, func(s *stream) bool { return s.ino == f.ino && s.at == f.at }); i >= 0 {
		s = a.streams[i]
		a.streams = slices.Delete(a.streams, i, i+1)
	} else if len(a.streams) == maxStreams {
		a.streams = slices.Delete(a.streams, 0, 1)
	}
	a.streams = append(a.streams, s)
	return s
}

func (a *readAhead) followStream(f file, fragments []fragment) {
	off := fragments[0].fileOff
	end := fragments[len(fragments)-1].end()
	if off == 0 && end == f.Size {
		return
	}
	s := a.streamOf(f)
	var skipped int64
	_ = a.im.eachFragment(f, s.end, off-s.end, func(fr fragment) bool {
		skipped += fr.room()
		return skipped <= min(s.earned, maxAhead)
	})
	if off < s.end-maxLate || skipped > min(s.earned, maxAhead) {
		*s = stream{ino: f.ino, at: f.at}
		skipped = 0
	}
	read := sizeOf(fragments)
	if end <= s.end { // a late read earns only what the stream has skipped
		read = min(read, s.skipped)
		s.skipped -= read
		s.earned += 2 * read // the bytes are read, and no longer skipped
		return
	}
	earned := s.earned - skipped // without this read, so that a single read earns no download
	s.earned = earned + read
	s.skipped += skipped
	s.end = end
	s.fetched.pass(skipped+read, end)
	s.marked.pass(skipped+read, end)
	s.last = time.Now()
	if s.earned < minStream {
		return
	}
	share := a.packs.usage().capacity / a.sharers(s)
	if earned >= minStream {
		a.extend(f, &s.fetched, min(earned, maxAhead, share/8), a.packs.prefetch)
	}
	if a.packs.usage().isTight() {
		a.extend(f, &s.marked, share/2, a.packs.want)
	}
}

// sharers returns among how many streams the cache is divided: one stream, and the others that read ahead.
func (a *readAhead) sharers(one *stream) int64 {
	count := int64(1)
	for _, s := range a.streams {
		if s != one && s.fetched.bytes+s.marked.bytes > 0 && one.last.Sub(s.last) < maxPause {
			count++
		}
	}
	return count
}

// isTight reports whether the cache may soon have to drop blocks.
func (u cacheUsage) isTight() bool { return u.used > u.capacity/2 }

// A tour is the reads of the beginnings of files, at one moment.
//
// The order of those files cannot be predicted: cp goes by inode number, rsync by name, and tar as
// readdir(3) does. But all of them finish one directory before they go on to the next. So
// read-ahead begins with the directory of the present file, and continues with the directories
// above it. It stays within the smallest tree that has all files of the tour, so it downloads
// nothing that an extraction of the copied tree would not.
type tour struct {
	at    hlc.Timestamp
	last  time.Time // when a file has needed a new pack
	files int       // that have needed a new pack
	used  int64     // the bytes of those packs
	top   []ids.Ino // the directories from the root down to the smallest tree
	// unreadBefore is cacheUsage.unread from before the tour, which does not count against it.
	unreadBefore int64

	fetching, marking walk
	marked            int64 // the bytes that marking is ahead of the reader
}

// followTour is told that a program has read the first bytes of a file, for which it has needed newBytes of packs.
func (a *readAhead) followTour(f file, read, newBytes int64) {
	t := &a.tour
	t.marked = max(t.marked-max(read, min(f.Bytes, format.PackBytes)), 0)
	if newBytes == 0 {
		return
	}
	names := a.im.readAt(ids.Namespace, f.at)
	dirs := dirsAbove(names, f.ino)
	if len(dirs) == 0 {
		return
	}
	u := a.packs.usage()
	if t.at != f.at || time.Since(t.last) > maxPause {
		*t = tour{at: f.at, top: dirs, unreadBefore: u.unread, fetching: walk{}, marking: walk{}}
	}
	t.last = time.Now()
	t.files++
	t.used += newBytes
	t.unreadBefore = min(t.unreadBefore, u.unread)
	for len(t.top) > len(dirs) || t.top[len(t.top)-1] != dirs[len(t.top)-1] {
		t.top = t.top[:len(t.top)-1]
	}
	if t.files < minTour {
		return
	}
	dirs = dirs[len(t.top)-1:]
	// beginning calls fn for the first spans of a file, and returns their bytes. A stream takes over from there.
	beginning := func(ino ids.Ino, fn func(span)) int64 {
		var l lead
		if other, err := a.im.openFile(ino, f.at); err == nil {
			a.extend(other, &l, format.PackBytes, fn)
		}
		return l.bytes
	}
	allowance := t.unreadBefore + min(t.used+tourAdvance, u.capacity/4)
	mayFetch := func() bool { return a.packs.usage().unread < allowance }
	t.fetching.advance(names, dirs, fetchSteps, mayFetch, func(ino ids.Ino) {
		beginning(ino, func(s span) {
			if mayFetch() {
				a.packs.prefetch(s)
			}
		})
	})
	if a.packs.usage().isTight() {
		mayMark := func() bool { return t.marked < u.capacity/2 }
		t.marking.advance(names, dirs, markSteps, mayMark, func(ino ids.Ino) { t.marked += beginning(ino, a.packs.want) })
	}
}

// dirsAbove returns the directories from the root down to the first name of a file, or nil if the file has no path.
func dirsAbove(names index.Reader, ino ids.Ino) (dirs []ids.Ino) {
	namespace.Links(names, ino, func(dir ids.Ino, _ string) bool {
		steps, _ := namespace.Path(names, ids.RootIno, dir)
		for _, step := range steps {
			dirs = append(dirs, step.Ino)
		}
		return dirs == nil
	})
	return dirs
}

// A walk visits the regular files of trees, a few at a time. It has a bookmark for each directory.
type walk map[ids.Ino]bookmark

type bookmark struct {
	passed   string // the last name
	finished bool
}

// advance visits further files in the trees of some directories, beginning with the last directory. It passes at most
// steps entries, and only while may returns true.
func (w walk) advance(names index.Reader, dirs []ids.Ino, steps int, may func() bool, visit func(ids.Ino)) {
	if len(w) > maxWalkDirs {
		clear(w)
	}
	var finish func(dir ids.Ino) bool
	finish = func(dir ids.Ino) bool {
		if w[dir].finished {
			return true
		}
		finished := true
		namespace.List(names, dir, w[dir].passed, func(name string, ino ids.Ino, t namespace.Type) bool {
			steps--
			finished = steps >= 0 && may() && (t != namespace.Directory || finish(ino))
			if finished {
				w[dir] = bookmark{passed: name}
			}
			if finished && t == namespace.Regular {
				visit(ino)
			}
			return finished
		})
		if finished {
			w[dir] = bookmark{finished: true}
		}
		return finished
	}
	for _, dir := range slices.Backward(dirs) {
		if !finish(dir) {
			return
		}
	}
}

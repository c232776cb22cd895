package posix

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// moves are the random steps of TestDifferential.
var moves = map[string]func(*comparison){
	"read":      func(c *comparison) { c.read(c.file(c.twin(), unix.O_RDONLY)) },
	"write":     func(c *comparison) { c.write(c.file(c.twin(), unix.O_WRONLY), c.offset()) },
	"overwrite": (*comparison).overwrite,
	"fail":      (*comparison).failWrite,
	"copy":      func(c *comparison) { c.copyFrom(c.file(c.twin(), unix.O_RDONLY)) },
	"holes":     func(c *comparison) { c.checkHoles(c.file(c.twin(), unix.O_RDONLY)) },
	"store":     (*comparison).store,
	"open":      func(c *comparison) { c.openAnother(c.twin(), c.accessMode()) },
	"close":     func(c *comparison) { c.close(c.file(c.twin(), c.accessMode())) },
	"reopen":    func(c *comparison) { c.compareFile(c.twin(), c.path()) },
	"setfl":     (*comparison).setFlags,
	"names":     (*comparison).changeName,
	"list":      func(c *comparison) { c.compare(c.twin(), request{Op: "list", Path: c.dir}) },
	"resume":    (*comparison).resumeListing,
	"burst":     (*comparison).burst,
	"sweep":     (*comparison).sweep,
	"alone":     (*comparison).leaveAlone,
	"snapshot":  (*comparison).snapshot,
	"crowd":     (*comparison).crowd,
	"stat":      func(c *comparison) { c.compare(c.twin(), request{Op: "stat", Path: c.path()}) },
	"truncate":  func(c *comparison) { c.compare(c.twin(), request{Op: "truncate", Path: c.path(), A: c.offset()}) },
	"ftruncate": func(c *comparison) { c.onAnyFile(request{Op: "ftruncate", A: c.offset()}) },
	"fstat":     func(c *comparison) { c.onAnyFile(request{Op: "fstat"}) },
	"fsync":     func(c *comparison) { c.onAnyFile(request{Op: "fsync"}) },
	"fallocate": (*comparison).fallocate,
	"fadvise": func(c *comparison) {
		c.onAnyFile(request{Op: "fadvise", A: oneOf[int64](c.rng, unix.FADV_WILLNEED, unix.FADV_DONTNEED, unix.FADV_RANDOM)})
	},
	"seek": func(c *comparison) {
		whence := oneOf[int64](c.rng, unix.SEEK_SET, unix.SEEK_CUR, unix.SEEK_END)
		c.onAnyFile(request{Op: "seek", A: oneOf(c.rng, 0, c.offset(), -c.offset()), B: whence})
	},
	"lock": func(c *comparison) {
		command := oneOf[int64](c.rng, unix.F_SETLK, unix.F_OFD_SETLK, unix.F_GETLK, unix.F_OFD_GETLK)
		kind := oneOf[int16](c.rng, unix.F_RDLCK, unix.F_WRLCK)
		if command == unix.F_SETLK || command == unix.F_OFD_SETLK {
			kind = oneOf(c.rng, kind, kind, unix.F_UNLCK)
		}
		c.onAnyFile(request{Op: "lock", A: command, Data: lockBytes(kind, c.rng.Int64N(4), c.rng.Int64N(3))})
	},
	"flock": func(c *comparison) {
		c.onAnyFile(request{Op: "flock", A: unix.LOCK_NB | oneOf[int64](c.rng, unix.LOCK_SH, unix.LOCK_EX, unix.LOCK_UN)})
	},
}

var (
	statusFlags = map[string]int64{"O_APPEND": unix.O_APPEND, "O_DIRECT": unix.O_DIRECT}
	openFlags   = map[string]int64{"O_TRUNC": unix.O_TRUNC, "O_EXCL": unix.O_EXCL, "O_SYNC": unix.O_SYNC}
	writeFlags  = map[string]int64{
		"RWF_APPEND": unix.RWF_APPEND, "RWF_NOAPPEND": unix.RWF_NOAPPEND, "RWF_DSYNC": unix.RWF_DSYNC,
	}
)

// optionalFlags change no result, but a filesystem may refuse them.
const optionalFlags = unix.RWF_NOWAIT | unix.RWF_DONTCACHE

func (c *comparison) twin() *twin {
	if c.only != nil {
		return c.only
	}
	return oneOf(c.rng, c.twins...)
}

func (c *comparison) path() string { return filepath.Join(c.dir, oneOf(c.rng, c.names...)) }

func (c *comparison) accessMode() int64 {
	return oneOf[int64](c.rng, unix.O_RDONLY, unix.O_WRONLY, unix.O_RDWR)
}

func (c *comparison) offset() int64 {
	n := c.rng.Int64N(c.span)
	return oneOf(c.rng, n, n, n&^4095)
}

func (c *comparison) length() int64 { return max(1, oneOf(c.rng, c.offset(), c.offset()/16)) }

func (c *comparison) data() []byte { return someText(c.rng, int(c.length())) }

// file returns a descriptor of p that allows an access. It opens one if p has none.
func (c *comparison) file(p *twin, mode int64) *descriptor {
	for {
		usable := slices.DeleteFunc(slices.Clone(c.files), func(d *descriptor) bool {
			return d.owner != p || d.flags&unix.O_ACCMODE != mode && d.flags&unix.O_ACCMODE != unix.O_RDWR
		})
		if len(usable) > 0 {
			return oneOf(c.rng, usable...)
		}
		c.openAnother(p, oneOf(c.rng, mode, unix.O_RDWR))
	}
}

func (c *comparison) openAnother(p *twin, mode int64) {
	path := c.path()
	c.listing.touch(path)
	if d := c.open(p, path, mode|unix.O_CREAT|someFlags(c.rng, statusFlags)|someFlags(c.rng, openFlags)); d != nil {
		c.files = append(c.files, d)
	}
}

func (c *comparison) onAnyFile(r request) {
	d := c.file(c.twin(), c.accessMode())
	c.compare(d.owner, r, d)
}

func (c *comparison) setFlags() {
	d := c.file(c.twin(), c.accessMode())
	d.flags = d.flags&^(unix.O_APPEND|unix.O_DIRECT) | someFlags(c.rng, statusFlags)
	c.compare(d.owner, request{Op: "setfl", A: d.flags}, d)
}

func (c *comparison) read(d *descriptor) {
	c.transfer(d, request{Op: "get", A: oneOf(c.rng, 0, c.offset()), B: oneOf(c.rng, c.length(), 2*c.span)})
}

func (c *comparison) write(d *descriptor, offset int64) {
	c.transfer(d, request{Op: "put", A: offset, Data: c.data(), C: someFlags(c.rng, writeFlags)})
}

// transfer reads or writes in a random way.
func (c *comparison) transfer(d *descriptor, r request) {
	r.Way = oneOf(c.rng, c.ways...)
	if r.Way == "mmap" && !d.canMap() {
		r.Way = "plain"
	}
	// io_uring does not advance the file position in direct I/O; see exclusions.txt.
	direct := d.flags&unix.O_DIRECT != 0 || d.openedToAppend
	needsOffset := ways[r.Way].needsOffset || direct && strings.HasPrefix(r.Way, "uring")
	if !needsOffset && c.rng.IntN(4) == 0 {
		r.A = atPosition
	}
	if !ways[r.Way].hasFlags {
		r.C = 0
	} else if c.rng.IntN(10) == 0 {
		r.C |= oneOf[int64](c.rng, unix.RWF_NOWAIT, unix.RWF_DONTCACHE)
	}
	got := c.onMount(d.owner, r, d)
	if r.C&optionalFlags != 0 && (got.Errno == unix.EOPNOTSUPP || got.Errno == unix.EAGAIN) {
		return
	}
	if r.Way == "aio" && r.C&unix.RWF_NOAPPEND != 0 && got.Errno == unix.EOPNOTSUPP { // see exclusions.txt
		return
	}
	r.C &^= optionalFlags
	c.expect(got, c.locally(d.owner, r, d))
	appended := r.Op == "put" && (d.flags&unix.O_APPEND != 0 || r.C&unix.RWF_APPEND != 0)
	if appended && d.flags&unix.O_ACCMODE == unix.O_WRONLY { // the position may differ; see exclusions.txt
		c.compare(d.owner, request{Op: "seek", A: c.offset()}, d)
	}
}

// failWrite makes a write that must fail and change nothing, just after another process has written.
// TestDifferentialFailures has the failures that need a fault in the cluster.
func (c *comparison) failWrite() {
	d := c.file(c.twin(), unix.O_WRONLY)
	c.write(c.file(c.twin(), unix.O_WRONLY), c.offset())
	r := request{Op: "putfault", Way: oneOf(c.rng, "plain", "vector", "aio", "uring"), A: 2 * c.offset(), Data: c.data()}
	c.expect(c.onMount(d.owner, r, d), reply{Errno: unix.EFAULT})
}

// overwrite writes to one place from two processes, as parallel HDF5 writes fill values and then data.
func (c *comparison) overwrite() {
	first := c.file(c.twin(), unix.O_WRONLY)
	second := c.file(c.twin(), unix.O_WRONLY)
	offset := c.offset()
	for _, d := range []*descriptor{first, first, second} {
		c.write(d, offset)
	}
}

// copyFrom continues a copy that ends early on the mount, as it does if the target has very many extents.
func (c *comparison) copyFrom(source *descriptor) {
	r := request{
		Op: "copy", A: oneOf(c.rng, 0, c.offset(), atPosition), B: c.length(), C: oneOf(c.rng, c.offset(), atPosition),
	}
	target := c.file(source.owner, unix.O_WRONLY)
	got := c.onMount(source.owner, r, source, target)
	want := c.locally(source.owner, r, source, target)
	for last := got.N; last > 0 && got.N < want.N; got.N += last {
		for _, offset := range []*int64{&r.A, &r.C} {
			if *offset != atPosition {
				*offset += last
			}
		}
		r.B = want.N - got.N
		last = c.onMount(source.owner, r, source, target).N
	}
	c.expect(got, want)
}

func (c *comparison) fallocate() {
	d := c.file(c.twin(), unix.O_WRONLY)
	const keep, punch, zero = unix.FALLOC_FL_KEEP_SIZE, unix.FALLOC_FL_PUNCH_HOLE, unix.FALLOC_FL_ZERO_RANGE
	r := request{Op: "fallocate", A: c.offset(), B: c.length(), C: oneOf[int64](c.rng, 0, keep, keep|punch, zero, keep|zero)}
	if want := c.locally(d.owner, r, d); want.Errno != unix.EOPNOTSUPP { // tmpfs cannot zero a range
		c.expect(c.onMount(d.owner, r, d), want)
	}
}

// checkHoles checks that what the mount reports as a hole has only zeros in the local file. The holes
// themselves depend on the filesystem.
func (c *comparison) checkHoles(d *descriptor) {
	size := int64(c.locally(d.owner, request{Op: "fstat"}, d).Stat.Size)
	want := c.locally(d.owner, request{Op: "get", Way: "plain", B: size + 1}, d).Data
	checkHole := func(from, to int64) {
		if from > to || to > size || slices.ContainsFunc(want[from:to], func(b byte) bool { return b != 0 }) {
			c.fail("the file has %d bytes, and no hole from %d to %d", size, from, to)
		}
	}
	if c.rng.IntN(2) == 0 && c.compare(d.owner, request{Op: "fstat"}, d).Stat.Blocks == 0 {
		checkHole(0, size) // as tar -S concludes
	}
	for at := int64(0); ; {
		data := c.onMount(d.owner, request{Op: "seek", A: at, B: unix.SEEK_DATA}, d)
		if data.Errno == unix.ENXIO {
			checkHole(at, size)
			break
		}
		checkHole(at, data.N)
		at = c.onMount(d.owner, request{Op: "seek", A: data.N, B: unix.SEEK_HOLE}, d).N
		if at <= data.N {
			c.fail("want a hole after the data at %d", data.N)
		}
	}
	c.compare(d.owner, request{Op: "seek", A: c.offset()}, d)
}

// store looks at a file while a mapping has dirty pages. Only the same mount must see those.
func (c *comparison) store() {
	d := c.file(c.twin(), unix.O_RDWR)
	if !d.canMap() {
		return
	}
	if c.rng.IntN(2) == 0 {
		c.compare(d.owner, request{Op: "ftruncate"}, d)
		c.compare(d.owner, request{Op: "ftruncate", A: c.span}, d)
	}
	c.compare(d.owner, request{Op: "store", A: c.offset(), Data: c.data()}, d)
	oneOf(c.rng, c.checkHoles, c.copyFrom)(d)
	c.compare(d.owner, request{Op: "unmap"})
}

func (c *comparison) changeName() {
	r := request{Op: oneOf(c.rng, "rename", "ringrename", "link", "unlink"), Path: c.path(), Path2: c.path()}
	if r.Op != "link" {
		r.A = oneOf[int64](c.rng, 0, unix.RENAME_NOREPLACE, unix.RENAME_EXCHANGE)
	}
	c.listing.touch(r.Path)
	c.listing.touch(r.Path2)
	c.compare(c.twin(), r)
}

// snapshot takes a snapshot on any mount just after a write, which may fail. It then cuts and rewrites the file,
// and compares the snapshot with what the local files had.
func (c *comparison) snapshot() {
	if c.rng.IntN(4) != 0 {
		return
	}
	d := c.file(c.twin(), unix.O_WRONLY)
	oneOf(c.rng, func() { c.write(d, c.offset()) }, c.failWrite)()

	mount := oneOf(c.rng, c.twins...).mount
	snapshot := filepath.Join(cluster.mount(mount), "@snapshots", c.workspace)
	c.trace = append(c.trace, fmt.Sprintf("mount %d: snapshot", mount+1))
	if err := os.Mkdir(snapshot, 0o755); err != nil {
		c.fail("%v", err)
	}
	defer func() {
		if err := os.Remove(snapshot); err != nil {
			c.t.Error(err)
		}
	}()
	read := func(dir, name string) reply {
		data, err := os.ReadFile(filepath.Join(dir, c.workspace, c.dir, name))
		errno, _ := errors.AsType[unix.Errno](err)
		return reply{Errno: errno, N: int64(len(data)), Data: data}
	}
	var want []reply
	for _, name := range c.names {
		want = append(want, read(cluster.dir, name))
	}

	c.compare(d.owner, request{Op: "ftruncate", A: c.offset()}, d)
	c.write(d, c.offset())
	mount = oneOf(c.rng, c.twins...).mount
	for i, name := range c.names {
		c.trace = append(c.trace, fmt.Sprintf("mount %d: read %s in the snapshot", mount+1, name))
		c.expect(read(filepath.Join(cluster.mount(mount), "@t="+c.workspace), name), want[i])
	}
}

// crowd lets the processes take turns at creating files. Their mounts then have no lease on the
// directory's listing, but keep the lease on its permissions, and get the rights to each file with its
// creation. Root closes the directory to others in between.
func (c *comparison) crowd() {
	if c.rng.IntN(6) != 0 {
		return
	}
	path := filepath.Join(c.dir, "crowd")
	c.listing.touch(path)
	takeTurns := func(turns int) {
		for range turns {
			p := oneOf(c.rng, c.twins...)
			d := c.open(p, path, unix.O_CREAT|unix.O_EXCL|oneOf[int64](c.rng, unix.O_WRONLY, unix.O_RDWR))
			if d == nil {
				continue
			}
			c.write(d, 0)
			if c.rng.IntN(4) == 0 {
				c.compareFile(oneOf(c.rng, c.twins...), path)
			}
			c.close(d)
			c.compare(oneOf(c.rng, c.twins...), request{Op: "unlink", Path: path})
			c.compare(p, request{Op: "unlink", Path: path})
		}
	}
	takeTurns(8)
	c.compare(c.twins[0], request{Op: "chmod", Path: c.dir, A: oneOf[int64](c.rng, 0o700, 0o755)})
	takeTurns(4)
	c.compare(c.twins[0], request{Op: "chmod", Path: c.dir, A: 0o777})
}

// leaveAlone closes the files of all mounts but one, which may then buffer again. That mount makes the
// next few moves.
func (c *comparison) leaveAlone() {
	if c.rng.IntN(4) != 0 {
		return
	}
	c.only = c.twin()
	for _, d := range slices.Clone(c.files) {
		if d.owner.mount != c.only.mount {
			c.close(d)
		}
	}
}

// burst continues in a new directory, whose creator makes the next few moves within a burst.
func (c *comparison) burst() {
	if c.rng.IntN(6) != 0 {
		return
	}
	for len(c.files) > 2 {
		c.close(oneOf(c.rng, c.files...))
	}
	c.endListing()
	c.only = c.twin()
	c.dir += "/n"
	r := request{Op: "burst", Path: c.dir}
	want := c.locally(c.only, r) // first, because a pause ends a burst
	c.expect(c.onMount(c.only, r), want)
	c.openAnother(c.only, unix.O_RDWR)
}

// sweep reads small files in turn, so that a mount without their replicas fetches them ahead. Any
// process may change a file just before its turn.
func (c *comparison) sweep() {
	if c.rng.IntN(12) != 0 {
		return
	}
	dir := fmt.Sprint(c.dir, "/sweep", len(c.trace))
	c.listing.touch(dir)
	c.compare(c.twins[0], request{Op: "mkdir", Path: dir, A: 0o777})
	put := func(p *twin, path string) {
		if d := c.open(p, path, unix.O_WRONLY|unix.O_CREAT); d != nil {
			data := c.data()
			c.compare(p, request{Op: "put", Way: "plain", Data: data[:min(len(data), 5000)]}, d)
			c.close(d)
		}
	}
	var paths []string
	for i := range 10 {
		paths = append(paths, fmt.Sprint(dir, "/", i))
		put(c.twins[0], paths[i])
	}
	reader := c.twin()
	for i, path := range paths {
		if i > len(paths)/2 && c.rng.IntN(2) == 0 {
			put(oneOf(c.rng, reader, c.twin()), path)
		}
		c.compareFile(reader, path)
	}
}

// A listing is read in parts, each by any process, as NFS servers do.
type listing struct {
	dirs   []*descriptor
	offset int64
	// missing has the names that were there at the start and have not been listed. touched has the
	// names that may have changed since the start, which a listing may omit or repeat.
	missing, touched map[string]bool
}

func (l *listing) touch(path string) {
	if l.touched != nil {
		l.touched[filepath.Base(path)] = true
		delete(l.missing, filepath.Base(path))
	}
}

func (c *comparison) resumeListing() {
	l := &c.listing
	if len(l.dirs) == 0 || c.rng.IntN(2) == 0 {
		l.dirs = append(l.dirs, c.open(c.twin(), c.dir, unix.O_DIRECTORY))
	}
	d := oneOf(c.rng, l.dirs...)
	if l.offset == 0 {
		// Only d is rewound. The others would go on showing the directory as of their first read.
		for _, other := range l.dirs {
			if other != d {
				c.close(other)
			}
		}
		l.dirs = []*descriptor{d}
		l.touched = map[string]bool{}
		l.missing = map[string]bool{".": true, "..": true}
		for _, name := range c.locally(d.owner, request{Op: "list", Path: c.dir}).Names {
			l.missing[name] = true
		}
	}
	got := c.onMount(d.owner, request{Op: "getdents", A: l.offset, B: oneOf[int64](c.rng, 32, 80, 1000)}, d)
	for _, name := range got.Names {
		if !l.missing[name] && !l.touched[name] {
			c.fail("%q is listed twice or does not exist", name)
		}
		delete(l.missing, name)
	}
	if got.Errno != 0 || len(got.Names) == 0 && len(l.missing) > 0 {
		c.fail("the listing ends without %q", slices.Sorted(maps.Keys(l.missing)))
	}
	l.offset = got.N
}

func (c *comparison) endListing() {
	for _, d := range c.listing.dirs {
		c.close(d)
	}
	c.listing = listing{}
}

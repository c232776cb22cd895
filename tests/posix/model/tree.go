package model

import (
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"strings"
	"syscall"
)

// Answer is the result of a step: an errno or, for a successful query, its result as text.
type Answer struct {
	Errno syscall.Errno
	Text  string
}

// kind is a file type.
type kind int

const (
	file kind = iota
	dir
	symlink
	whiteout // a character device that cannot be opened
)

type object struct {
	kind     kind
	mode     int64
	links    int
	data     []byte
	children map[string]*object
	xattrs   map[string]string
	parent   *object // set for directories only
}

// Tree is the model filesystem.
type Tree struct {
	root  *object
	slots [Slots]*object
}

// New returns an empty filesystem.
func New() *Tree {
	return &Tree{root: &object{kind: dir, links: 2, children: map[string]*object{}}}
}

// parent resolves all but the last component of path.
func (t *Tree) parent(path string) (d *object, name string, errno syscall.Errno) {
	d = t.root
	parts := strings.Split(path, "/")
	for _, part := range parts[:len(parts)-1] {
		next := d.children[part]
		switch {
		case next == nil, next.kind == symlink:
			return nil, "", syscall.ENOENT
		case next.kind != dir:
			return nil, "", syscall.ENOTDIR
		}
		d = next
	}
	return d, parts[len(parts)-1], 0
}

func (t *Tree) find(path string) (*object, syscall.Errno) {
	d, name, errno := t.parent(path)
	if errno != 0 {
		return nil, errno
	}
	if o := d.children[name]; o != nil {
		return o, 0
	}
	return nil, syscall.ENOENT
}

// open models open(2) with O_NOFOLLOW.
func (t *Tree) open(path string, writing bool) (*object, syscall.Errno) {
	o, errno := t.find(path)
	switch {
	case errno != 0:
		return nil, errno
	case o.kind == symlink:
		return nil, syscall.ELOOP
	case o.kind == whiteout:
		return nil, syscall.EACCES
	case o.kind == dir && writing:
		return nil, syscall.EISDIR
	}
	return o, 0
}

// Do applies s and returns the result that a real filesystem must produce.
func (t *Tree) Do(s Step) Answer {
	text, errno := t.do(s)
	if errno != 0 {
		return Answer{Errno: errno}
	}
	return Answer{Text: text}
}

func (t *Tree) do(s Step) (string, syscall.Errno) {
	switch s.Op {
	case "create", "mkdir", "symlink":
		return "", t.make(s)
	case "rmdir", "unlink":
		return "", t.remove(s)
	case "link":
		return "", t.link(s)
	case "rename":
		return "", t.rename(s)
	case "write", "append", "truncate", "punch", "zero", "allocate":
		o, errno := t.open(s.Path, true)
		if errno == 0 {
			o.change(s)
		}
		return "", errno
	case "copy":
		return t.copy(s)
	case "open", "close", "swrite", "sread", "sstat", "struncate":
		return t.slot(s)
	case "chmod", "setxattr", "removexattr", "getxattr", "listxattr":
		return t.attribute(s)
	}
	return t.query(s)
}

func (t *Tree) make(s Step) syscall.Errno {
	d, name, errno := t.parent(s.Path)
	if errno != 0 {
		return errno
	}
	if d.children[name] != nil {
		return syscall.EEXIST
	}
	o := &object{mode: s.Arg, links: 1}
	switch s.Op {
	case "mkdir":
		o.kind, o.links, o.children, o.parent = dir, 2, map[string]*object{}, d
		o.mode &= 0o1777 // mkdir(2) ignores setuid and setgid
		d.links++
	case "symlink":
		o.kind, o.mode, o.data = symlink, 0o777, []byte("nowhere")
	}
	d.children[name] = o
	return 0
}

func (t *Tree) remove(s Step) syscall.Errno {
	d, name, errno := t.parent(s.Path)
	if errno != 0 {
		return errno
	}
	o := d.children[name]
	switch {
	case o == nil:
		return syscall.ENOENT
	case s.Op == "unlink" && o.kind == dir:
		return syscall.EISDIR
	case s.Op == "rmdir" && o.kind != dir:
		return syscall.ENOTDIR
	case s.Op == "rmdir" && len(o.children) > 0:
		return syscall.ENOTEMPTY
	}
	d.drop(name)
	return 0
}

// drop removes a directory entry and updates link counts.
func (d *object) drop(name string) {
	o := d.children[name]
	delete(d.children, name)
	o.links--
	if o.kind == dir {
		o.links = 0
		d.links--
	}
}

func (t *Tree) link(s Step) syscall.Errno {
	o, errno := t.find(s.Path)
	if errno != 0 {
		return errno
	}
	d, name, errno := t.parent(s.Path2)
	switch {
	case errno != 0:
		return errno
	case d.children[name] != nil:
		return syscall.EEXIST
	case o.kind == dir:
		return syscall.EPERM
	}
	d.children[name] = o
	o.links++
	return 0
}

func (d *object) below(o *object) bool {
	for ; d != nil; d = d.parent {
		if d == o {
			return true
		}
	}
	return false
}

func (t *Tree) rename(s Step) syscall.Errno {
	d, name, errno := t.parent(s.Path)
	if errno != 0 {
		return errno
	}
	d2, name2, errno := t.parent(s.Path2)
	if errno != 0 {
		return errno
	}
	const noReplace, exchange, leaveWhiteout = 1, 2, 4
	o, o2 := d.children[name], d2.children[name2]
	switch {
	case o == nil:
		return syscall.ENOENT
	case o2 != nil && s.Arg == noReplace:
		return syscall.EEXIST
	case o2 == nil && s.Arg == exchange:
		return syscall.ENOENT
	case o.kind == dir && d2.below(o):
		return syscall.EINVAL
	case o2 != nil && o2.kind == dir && d.below(o2):
		if s.Arg == exchange {
			return syscall.EINVAL
		}
		return syscall.ENOTEMPTY
	case o == o2:
		return 0
	}
	if s.Arg == exchange {
		d.children[name], d2.children[name2] = o2, o
		o.move(d, d2)
		o2.move(d2, d)
		return 0
	}
	if o2 != nil {
		switch {
		case o.kind == dir && o2.kind != dir:
			return syscall.ENOTDIR
		case o.kind != dir && o2.kind == dir:
			return syscall.EISDIR
		case len(o2.children) > 0:
			return syscall.ENOTEMPTY
		}
		d2.drop(name2)
	}
	delete(d.children, name)
	if s.Arg == leaveWhiteout {
		d.children[name] = &object{kind: whiteout, links: 1}
	}
	d2.children[name2] = o
	o.move(d, d2)
	return 0
}

func (o *object) move(from, to *object) {
	if o.kind == dir {
		from.links--
		to.links++
		o.parent = to
	}
}

// resize extends the file to size. It shrinks a longer file only if exactly is set.
func (o *object) resize(size int64, exactly bool) {
	if grow := size - int64(len(o.data)); grow > 0 {
		o.data = append(o.data, make([]byte, grow)...)
	} else if exactly {
		o.data = slices.Clone(o.data[:size])
	}
}

// change applies a step that modifies file contents.
func (o *object) change(s Step) {
	off, end := s.Off, s.Off+s.Len
	switch s.Op {
	case "append":
		off = int64(len(o.data))
		end = off + s.Len
		fallthrough
	case "write", "swrite":
		o.resize(end, false)
		copy(o.data[off:], s.Data())
	case "truncate", "struncate":
		o.resize(s.Len, true)
	case "allocate":
		o.resize(end, false)
	case "zero":
		o.resize(end, false)
		clear(o.data[off:end])
	case "punch":
		if size := int64(len(o.data)); off < size {
			clear(o.data[off:min(end, size)])
		}
	}
}

// copy models copy_file_range(2) from offset s.Off of s.Path to offset 2*s.Off of s.Path2.
func (t *Tree) copy(s Step) (string, syscall.Errno) {
	from, errno := t.open(s.Path, false)
	if errno != 0 {
		return "", errno
	}
	to, errno := t.open(s.Path2, true)
	switch {
	case errno != 0:
		return "", errno
	case from.kind == dir:
		return "", syscall.EISDIR
	case from == to:
		return "", syscall.ETXTBSY // by convention; runners skip copies within a file
	}
	size := int64(len(from.data))
	n := max(0, min(s.Len, size-s.Off))
	if n > 0 {
		to.resize(2*s.Off+n, false)
		copy(to.data[2*s.Off:], from.data[s.Off:s.Off+n])
	}
	return fmt.Sprint(n), 0
}

func (t *Tree) slot(s Step) (string, syscall.Errno) {
	if s.Op == "open" {
		if t.slots[s.Slot] != nil {
			return "", syscall.EBUSY
		}
		o, errno := t.open(s.Path, true)
		if errno == 0 {
			t.slots[s.Slot] = o
		}
		return "", errno
	}
	o := t.slots[s.Slot]
	if o == nil {
		return "", syscall.EBADF
	}
	switch s.Op {
	case "close":
		t.slots[s.Slot] = nil
	case "sread":
		return Sum(o.data), 0
	case "sstat":
		return o.stat(), 0
	default:
		o.change(s)
	}
	return "", 0
}

func (t *Tree) attribute(s Step) (string, syscall.Errno) {
	o, errno := t.find(s.Path)
	if errno != 0 {
		return "", errno
	}
	name := XattrName(s)
	value, has := o.xattrs[name]
	switch {
	case s.Op == "chmod" && o.kind == symlink:
		return "", syscall.ENOENT // chmod follows the dangling link
	case s.Op == "chmod":
		o.mode = s.Arg
	case s.Op == "listxattr":
		return strings.Join(slices.Sorted(maps.Keys(o.xattrs)), " "), 0
	case o.kind >= symlink && s.Op == "getxattr":
		return "", syscall.ENODATA
	case o.kind >= symlink:
		return "", syscall.EPERM
	case s.Op == "setxattr":
		if o.xattrs == nil {
			o.xattrs = map[string]string{}
		}
		o.xattrs[name] = Sum(s.Data())
	case !has:
		return "", syscall.ENODATA
	case s.Op == "removexattr":
		delete(o.xattrs, name)
	default:
		return value, 0
	}
	return "", 0
}

// XattrName returns the name of the extended attribute that s operates on.
func XattrName(s Step) string { return fmt.Sprint("user.", s.Off) }

// query executes a read-only step.
func (t *Tree) query(s Step) (string, syscall.Errno) {
	o, errno := t.find(s.Path)
	if errno != 0 {
		return "", errno
	}
	switch s.Op {
	case "stat":
		return o.stat(), 0
	case "relatime": // a read, followed by a check of the atime
		if o.kind == whiteout {
			return "", syscall.EACCES
		}
		return Relatime(1, 0, 0), 0
	case "readlink":
		if o.kind != symlink {
			return "", syscall.EINVAL
		}
		return string(o.data), 0
	case "list":
		if o.kind != dir {
			return "", map[bool]syscall.Errno{true: syscall.ENOENT, false: syscall.ENOTDIR}[o.kind == symlink]
		}
		return strings.Join(slices.Sorted(maps.Keys(o.children)), " "), 0
	}
	o, errno = t.open(s.Path, false)
	if errno != 0 { // read, holes
		return "", errno
	}
	if o.kind == dir {
		return "", syscall.EISDIR
	}
	return Sum(o.data), 0
}

func (o *object) stat() string {
	return Stat([]string{"file", "dir", "symlink", "device"}[o.kind], o.mode, o.links, int64(len(o.data)))
}

// Stat formats the result of a stat or sstat step. Directory sizes are ignored.
func Stat(kind string, mode int64, links int, size int64) string {
	if kind == "dir" {
		size = 0
	}
	return fmt.Sprintf("%s %o links %d size %d", kind, mode, links, size)
}

// Relatime formats the result of a relatime step from the inode's timestamps after the read.
func Relatime(atime, mtime, ctime int64) string {
	return fmt.Sprint("read after it was changed: ", atime > mtime && atime > ctime)
}

// Sum formats the result of reading a whole file: its length and CRC-32.
func Sum(data []byte) string {
	return fmt.Sprintf("%d bytes, crc %08x", len(data), crc32.ChecksumIEEE(data))
}

// Paths returns all paths in the tree, in sorted depth-first order.
func (t *Tree) Paths() (all []string) {
	var visit func(o *object, at string)
	visit = func(o *object, at string) {
		for _, name := range slices.Sorted(maps.Keys(o.children)) {
			all = append(all, at+name)
			visit(o.children[name], at+name+"/")
		}
	}
	visit(t.root, "")
	return all
}

// All returns a program that reads all contents and metadata of the tree on node.
func (t *Tree) All(node int) (p Program) {
	for _, path := range t.Paths() {
		p = append(p, Step{Node: node, Op: "stat", Path: path, Path2: "-"}, Step{
			Node: node, Op: "listxattr", Path: path, Path2: "-",
		})
		switch o, _ := t.find(path); o.kind {
		case dir:
			p = append(p, Step{Node: node, Op: "list", Path: path, Path2: "-"})
		case file:
			p = append(p, Step{Node: node, Op: "read", Path: path, Path2: "-"})
		}
	}
	return p
}

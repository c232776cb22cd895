package ui

import (
	"cmp"
	"context"
	"io"
	"io/fs"
	"net/url"
	"os"
	"os/user"
	"path"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// pageSize is the most items that a reply lists.
const pageSize = 200

// A listing is one page of the items whose names match a filter.
type listing[T any] struct {
	Items []T `json:"items"`
	Total int `json:"total"` // on all pages
	Size  int `json:"size"`  // of a full page
	// Gaps means that items may be missing, because the filesystem was recovered without some changes.
	Gaps bool `json:"gaps,omitempty"`
	// Omitted counts the paths that were left out, with all below them, as closed to the user or expired.
	Omitted int `json:"omitted,omitempty"`
}

// paginate applies the filter and the offset of q to all, and converts the items that remain.
func paginate[S, T any](q url.Values, all []S, name func(S) string, convert func(S) T) listing[T] {
	filter := strings.ToLower(q.Get("filter"))
	all = slices.DeleteFunc(all, func(item S) bool { return !strings.Contains(strings.ToLower(name(item)), filter) })
	offset, _ := strconv.Atoi(q.Get("offset"))
	rest := all[min(max(offset, 0), len(all)):]
	l := listing[T]{Items: []T{}, Total: len(all), Size: pageSize}
	for _, item := range rest[:min(len(rest), pageSize)] {
		l.Items = append(l.Items, convert(item))
	}
	return l
}

// An entry is a name in a directory. It has only Path and Type if the user may not stat it.
type entry struct {
	Path     string `json:"path"`
	Type     string `json:"type"`
	Size     int64  `json:"size"`
	Mode     string `json:"mode,omitempty"`
	Owner    string `json:"owner,omitempty"`
	Modified int64  `json:"modified"`         // in Unix seconds
	Target   string `json:"target,omitempty"` // of a symbolic link
}

// files lists the directory path at the time at, subdirectories first.
func (s *Server) files(ctx context.Context, q url.Values) (any, error) {
	p, err := s.locate(ctx, q.Get("path"), q.Get("at"))
	if err != nil {
		return nil, err
	}
	dir, all, err := s.readDir(ctx, p)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	users := userNames{}
	return paginate(q, all, fs.DirEntry.Name, func(d fs.DirEntry) entry { return entryOf(dir, d, users) }), nil
}

// readDir opens and lists a directory, subdirectories first. The caller closes it.
func (s *Server) readDir(ctx context.Context, p place) (dir *os.File, all []fs.DirEntry, err error) {
	if dir, err = s.open(p, unix.O_RDONLY|unix.O_DIRECTORY); err != nil {
		return nil, nil, err
	}
	for err == nil {
		var batch []fs.DirEntry
		batch, err = dir.ReadDir(4096)
		all = append(all, batch...)
		err = cmp.Or(ctx.Err(), err)
	}
	if err != io.EOF {
		dir.Close()
		return nil, nil, describe(err, p.path)
	}
	slices.SortFunc(all, func(a, b fs.DirEntry) int {
		return cmp.Or(cmp.Compare(b.Type()&fs.ModeDir, a.Type()&fs.ModeDir), strings.Compare(a.Name(), b.Name()))
	})
	return dir, all, nil
}

func entryOf(dir *os.File, d fs.DirEntry, users userNames) entry {
	e := entry{Path: escape(path.Join(dir.Name(), d.Name())), Type: "unknown"}
	var st unix.Stat_t
	if unix.Fstatat(int(dir.Fd()), d.Name(), &st, unix.AT_SYMLINK_NOFOLLOW) != nil {
		if d.IsDir() {
			e.Type = typeName(unix.S_IFDIR)
		}
		return e
	}
	e.Type = typeName(st.Mode)
	e.Size = st.Size
	e.Modified = int64(st.Mtim.Sec)
	e.Owner = users.of(st.Uid)
	e.Mode = fs.FileMode(st.Mode).Perm().String()[1:]
	if d.Type() == fs.ModeSymlink {
		target, _ := readlinkAt(dir, d.Name()) // it may have been removed since
		e.Target = url.PathEscape(target)
	}
	return e
}

// typeName takes a mode as in stat(2).
func typeName(mode uint32) string {
	switch mode & unix.S_IFMT {
	case unix.S_IFREG:
		return "file"
	case unix.S_IFDIR:
		return "directory"
	case unix.S_IFLNK:
		return "symlink"
	}
	return "special"
}

// userNames caches the names of users for one request.
type userNames map[uint32]string

// of returns the name of a user on this machine, or else the number.
func (names userNames) of(uid uint32) string {
	if names[uid] == "" {
		names[uid] = strconv.FormatUint(uint64(uid), 10)
		if u, err := user.LookupId(names[uid]); err == nil {
			names[uid] = u.Username
		}
	}
	return names[uid]
}

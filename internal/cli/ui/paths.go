package ui

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"net/url"
	"os"
	"path"
	"strings"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
)

// A place is a path below the top directory at a time.
type place struct {
	path string // "." for the top directory
	at   string // what follows @t=, or "" for now
	then string // the path at that time, which differs if a directory on it has been renamed since
}

// parsePlace decodes a path and a time of a request.
func parsePlace(escaped, at string) (place, error) {
	name, err := url.PathUnescape(cmp.Or(escaped, "."))
	// Unlike fs.ValidPath, this accepts names that are not UTF-8.
	if err != nil || strings.Contains(name, "\x00") || !fs.ValidPath(strings.ToValidUTF8(name, "?")) {
		return place{}, errs.New(errs.Invalid, "%q is not a path below the top directory", escaped)
	}
	if strings.ContainsAny(at, "/\x00") {
		return place{}, errs.New(errs.Invalid, "%q is not a time", at)
	}
	return place{name, at, name}, nil
}

// locate is parsePlace, and follows renamed directories as a restore does. Otherwise the page could show one
// directory and restore another.
func (s *Server) locate(ctx context.Context, escaped, at string) (place, error) {
	p, err := parsePlace(escaped, at)
	if err != nil || at == "" {
		return p, err
	}
	// If the mount finds no such path, opening it will say why.
	if moment, err := mountcall.ResolveTime(ctx, mountcall.Target{Mount: s.top, Path: p.path}, at); err == nil {
		then, _ := mountcall.PathAt.Do(ctx, s.top, mountcall.PathAtRequest{Path: p.path, At: moment})
		p.then = cmp.Or(then.Path, p.path)
	}
	return p, nil
}

// child returns an entry of the directory p.
func (p place) child(name string) place {
	return place{path.Join(p.path, name), p.at, path.Join(p.then, name)}
}

// escape encodes a path for a reply.
func escape(name string) string {
	if name == "." {
		return ""
	}
	return strings.ReplaceAll(url.PathEscape(name), "%2F", "/")
}

// target decodes a path of a request for package history, which follows no symbolic links.
func (s *Server) target(escaped string) (mountcall.Target, error) {
	p, err := parsePlace(escaped, "")
	return mountcall.Target{Mount: s.top, Path: p.path}, err
}

// targetAt decodes the parameters path and at.
func (s *Server) targetAt(ctx context.Context, q url.Values) (mountcall.Target, hlc.Timestamp, error) {
	t, err := s.target(q.Get("path"))
	if err != nil {
		return t, 0, err
	}
	at, err := mountcall.ResolveTime(ctx, t, q.Get("at"))
	return t, at, err
}

// name returns the name of p relative to the top directory.
func (p place) name() string {
	if p.at == "" {
		return p.path
	}
	return path.Join("@t="+p.at, p.then)
}

// open opens p with the flags of open(2). The kernel confines the path, so a concurrent rename cannot
// defeat it.
func (s *Server) open(p place, flags uint64) (*os.File, error) {
	top, err := openat2(unix.AT_FDCWD, s.top.Dir, unix.O_PATH|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, describe(err, s.top.Dir)
	}
	defer unix.Close(top)
	fd, err := openat2(top, p.name(), flags, unix.RESOLVE_BENEATH|unix.RESOLVE_NO_XDEV)
	if err != nil {
		return nil, describe(err, p.path)
	}
	return os.NewFile(uintptr(fd), p.path), nil
}

// openat2 is openat2(2) without symbolic links.
func openat2(dir int, name string, flags, resolve uint64) (int, error) {
	how := &unix.OpenHow{Flags: flags | unix.O_CLOEXEC, Resolve: resolve | unix.RESOLVE_NO_SYMLINKS}
	for {
		if fd, err := unix.Openat2(dir, name, how); err != unix.EINTR {
			return fd, err
		}
	}
}

// stat describes p, and does not follow it if it is a symbolic link.
func (s *Server) stat(p place) (fs.FileInfo, error) {
	f, err := s.open(p, unix.O_PATH|unix.O_NOFOLLOW)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	return info, describe(err, p.path)
}

// readlink returns the target of the symbolic link p, as a line.
func (s *Server) readlink(p place) (string, error) {
	f, err := s.open(p, unix.O_PATH|unix.O_NOFOLLOW)
	if err != nil {
		return "", err
	}
	defer f.Close()
	target, err := readlinkAt(f, "")
	return target + "\n", describe(err, p.path)
}

func readlinkAt(dir *os.File, name string) (string, error) {
	target := make([]byte, unix.PathMax)
	n, err := unix.Readlinkat(int(dir.Fd()), name, target)
	return string(target[:max(n, 0)]), err
}

// openRegular opens a regular file for reading. Others fail with errs.NotSupported.
func (s *Server) openRegular(p place) (*os.File, fs.FileInfo, error) {
	regular := func(info fs.FileInfo, err error) (fs.FileInfo, error) {
		if err == nil && !info.Mode().IsRegular() {
			err = errs.New(errs.NotSupported, "%q is not a regular file", p.path)
		}
		return info, err
	}
	if _, err := regular(s.stat(p)); err != nil { // opening a FIFO or a device has effects
		return nil, nil, err
	}
	f, err := s.open(p, unix.O_RDONLY|unix.O_NONBLOCK|unix.O_NOCTTY)
	if err != nil {
		return nil, nil, err
	}
	info, err := regular(f.Stat())
	if err != nil {
		f.Close()
		return nil, nil, err
	}
	return f, info, nil
}

// describe gives a kind to the error of a system call. It returns nil if err is nil.
func describe(err error, name string) error {
	var errno unix.Errno
	if !errors.As(err, &errno) {
		return err
	}
	kind := errs.IO
	switch errno {
	case unix.ENOENT:
		return errs.New(errs.NotFound, "%q does not exist at this moment", name)
	case unix.ELOOP, unix.EXDEV:
		return hint.Add(errs.New(errs.NotPermitted, "%q leads through a symbolic link or another mount", name),
			"dfs ui follows neither; go to the target itself")
	case unix.EACCES, unix.EPERM:
		kind = errs.AccessDenied
	case unix.ENOTDIR, unix.ENAMETOOLONG:
		kind = errs.Invalid
	case unix.ESTALE:
		return errs.New(errs.Stale, "this version of %q has expired or was purged", name)
	}
	return errs.Wrap(kind, errno, "read %q", name)
}

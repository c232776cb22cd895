package mountpoint

import (
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// Hidden returns errs.NotEmpty with a hint if the mount on path hides files, typically those of a
// program that ran before the mount. It returns nil if it cannot tell, as without root.
func Hidden(path string) error {
	path, err := resolve(path)
	if err != nil {
		return nil
	}
	parent := filepath.Dir(path)
	name := filepath.Base(path)
	if m, mounted := At(path); mounted && m.Type != Type && m.Type != "autofs" { // dfs is about to cover m
		parent = path
		name = "."
	}
	err = withTimeout("list "+path, func() error {
		tree, err := unix.OpenTree(unix.AT_FDCWD, parent, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC) // no submounts
		if err != nil {
			return nil
		}
		defer unix.Close(tree)
		fd, err := unix.Openat(tree, name, unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
		if err != nil {
			return nil
		}
		dir := os.NewFile(uintptr(fd), path)
		defer dir.Close()
		if names, _ := dir.Readdirnames(1); len(names) > 0 {
			return errs.New(errs.NotEmpty, "the mount at %s hides files on the local disk, such as %q", path, names[0])
		}
		return nil
	})
	if errs.KindOf(err) != errs.NotEmpty {
		return nil
	}
	if parent == path {
		return hint.Add(err, "to reach them: umount %s", hint.Quote(path))
	}
	return hint.Add(err, "to reach them: d=$(mktemp -d); mount --bind --make-private %s $d; ls -A $d/%s",
		hint.Quote(parent), hint.Quote(name))
}

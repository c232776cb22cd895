package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/describe"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"

	"github.com/spf13/cobra"
)

// findTarget resolves a path with mountcall.Resolve or ResolveDir, and explains a long wait.
func (e *env) findTarget(
	ctx context.Context, path string, resolve func(string) (mountcall.Target, error),
) (mountcall.Target, error) {
	return await(ctx, e, guessNode(path), func() (mountcall.Target, error) { return resolve(path) })
}

// historyPrinter formats the results of dfs log and dfs diff.
type historyPrinter struct {
	env   *env
	mount mountcall.Mount
	base  string                   // printed paths are relative to this one
	bases map[hlc.Timestamp]string // the path of base at some moments
	users map[uint32]string
}

// newHistoryPrinter returns a printer of paths relative to the target or, if that is or was not a
// directory, to its parent.
func newHistoryPrinter(e *env, t mountcall.Target, states func(yield func(*mountcall.State) bool)) *historyPrinter {
	p := &historyPrinter{env: e, mount: t.Mount, base: filepath.Dir(t.Path), users: map[uint32]string{}}
	if info, err := os.Lstat(t.Abs()); err == nil {
		if info.IsDir() {
			p.base = t.Path
		}
		return p
	}
	for s := range states {
		if s != nil && (strings.HasPrefix(s.Path, t.Path+"/") || s.Path == t.Path && isDirState(s)) {
			p.base = t.Path
			break
		}
	}
	return p
}

func isDirState(s *mountcall.State) bool { return s.Mode&syscall.S_IFMT == syscall.S_IFDIR }

func (p *historyPrinter) relative(path string) string {
	rel, _ := filepath.Rel(p.base, path) // both are relative to the mount
	return rel
}

// statePath is relative for the path of a state, whose base may have had another name.
func (p *historyPrinter) statePath(s *mountcall.State) string {
	rel, _ := filepath.Rel(cmp.Or(p.bases[s.At], p.base), s.Path)
	return rel
}

// name returns the path of a state for a terminal. Directories end with a slash.
func (p *historyPrinter) name(s *mountcall.State) string {
	if isDirState(s) {
		return describe.Path(p.statePath(s) + "/")
	}
	return describe.Path(p.statePath(s))
}

// subject returns the path that an action is about, or both paths of a rename.
func (p *historyPrinter) subject(action mountcall.Action, before, after *mountcall.State) string {
	switch {
	case after == nil:
		return p.name(before)
	case action == mountcall.Renamed:
		return p.name(before) + " -> " + p.name(after)
	}
	return p.name(after)
}

// user returns the name of a user ID on this machine, or the number.
func (p *historyPrinter) user(uid uint32) string {
	if _, ok := p.users[uid]; !ok {
		p.users[uid] = describe.Owner(uid)
	}
	return p.users[uid]
}

// patch returns the difference between two states in the format of diff -u, or a line that says why
// they cannot be compared. Either state may be nil.
func (p *historyPrinter) patch(before, after *mountcall.State) string {
	label := func(prefix string, s *mountcall.State) string {
		if s == nil {
			return os.DevNull
		}
		return describe.Path(prefix + p.statePath(s))
	}
	a := label("a/", before)
	b := label("b/", after)
	oldText, err := history.ReadText(p.mount, before)
	var newText string
	if err == nil {
		newText, err = history.ReadText(p.mount, after)
	}
	switch {
	case errors.Is(err, history.ErrBinary):
		return fmt.Sprintf("Binary files %s and %s differ\n", a, b)
	case err != nil:
		return fmt.Sprintf("Files %s and %s were not compared: %v\n", a, b, err)
	}
	return history.Unified(a, b, oldText, newText)
}

// printPatch prints a patch. On a terminal it shows control characters in caret notation, so that
// the contents of another user's file cannot send escape sequences.
func (p *historyPrinter) printPatch(patch string) {
	if out, ok := p.env.stdout.(*output); ok && isCharDevice(out.Writer) {
		var safe strings.Builder
		for _, r := range patch {
			switch {
			case r < ' ' && r != '\n' && r != '\t' || r == 0x7f:
				safe.WriteString("^" + string(r^0x40))
			case r >= 0x80 && r < 0xa0:
				fmt.Fprintf(&safe, "<%X>", r)
			default:
				safe.WriteRune(r)
			}
		}
		patch = safe.String()
	}
	p.env.print("%s", patch)
}

func isCharDevice(w any) bool {
	f, ok := w.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0
}

// pathJSON is a path in JSON output.
type pathJSON struct {
	Path       string `json:"path"`
	PathBase64 []byte `json:"path_base64,omitempty"` // the exact bytes, if they are not UTF-8
}

func newPathJSON(path string) pathJSON { return pathJSON{path, bytesIfNotUTF8(path)} }

// stateJSON is a mountcall.State in JSON output.
type stateJSON struct {
	pathJSON
	At     string `json:"at"` // for @t=
	Type   string `json:"type"`
	Mode   string `json:"mode"` // in octal
	UID    uint32 `json:"uid"`
	GID    uint32 `json:"gid"`
	Size   int64  `json:"size"`
	Mtime  string `json:"mtime"`
	Target string `json:"target,omitempty"`
	Purged bool   `json:"purged,omitempty"`
	Lost   bool   `json:"lost,omitempty"`
}

var fileTypeNames = map[uint32]string{
	syscall.S_IFREG: "file", syscall.S_IFDIR: "directory", syscall.S_IFLNK: "symlink", syscall.S_IFIFO: "fifo",
	syscall.S_IFSOCK: "socket", syscall.S_IFCHR: "char", syscall.S_IFBLK: "block",
}

func (p *historyPrinter) stateJSON(s *mountcall.State) *stateJSON {
	if s == nil {
		return nil
	}
	return &stateJSON{
		pathJSON: newPathJSON(p.statePath(s)), At: s.At.String(), Type: fileTypeNames[s.Mode&syscall.S_IFMT],
		Mode: fmt.Sprintf("%04o", s.Mode&^syscall.S_IFMT), UID: s.UID, GID: s.GID, Size: s.Size,
		Mtime: hlc.Timestamp(s.Mtime).String(), Target: s.Target, Purged: s.Purged, Lost: s.Lost,
	}
}

// rejectEmptyFlags fails if one of the named flags was given an empty value, as by an unset
// variable of the shell.
func rejectEmptyFlags(cmd *cobra.Command, names ...string) error {
	for _, name := range names {
		if f := cmd.Flags().Lookup(name); f.Changed && f.Value.String() == "" {
			return usageError(cmd.CommandPath()+" --help", "--%s is empty", name)
		}
	}
	return nil
}

// timeFlagError names the flag whose time could not be resolved.
func timeFlagError(flag string, err error) error {
	if err == nil {
		return nil
	}
	wrapped := errs.Wrap(errs.KindOf(err), err, "--%s", flag)
	if errors.Is(err, errs.Invalid) {
		return usage{wrapped}
	}
	return wrapped
}

package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/describe"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/leaf/timefmt"
)

func newWatch(e *env) *cobra.Command {
	var after string
	var once, asJSON bool
	cmd := &cobra.Command{
		Use:   "watch DIR",
		Short: "Stream the changes below a directory",
		Long: `Print the changes below a directory, from all nodes and in order, until interrupted.

Each line has the time, version, node, event and path. Events are create, link, remove, rename,
attrib, truncate, modify (a program began to write) and write (it closed the file). A change is
printed once it is durable on all replicas. Any user can run the command, on a node or on a
client, and sees the changes in those directories that it could list then and can list now.

To resume without gaps or repeats, pass the last printed version to --after. That works while every
moment since then is retained (dfs retention). --after also takes any time that @t= does. With
--once, the command exits when it has caught up. If a recovery may have lost changes, it prints those
before them, and fails with the time from which to continue after a rescan of the directory.

One version can have many changes, such as a part of what tar has unpacked. All but the last of them
are then numbered, as in 3.1042:17, so that --after can resume between them. @v= and @t= ignore that
number, and show the state after the whole version. It counts the changes that the user may see, so
if permissions have changed since, resume from the last version without a number.

A cluster with more nodes than replicas has several groups, which number their versions separately.
Its changes are ordered by time, and the version column has that time in seconds since 1970, which
--after and @t= accept. The command waits while any group is unavailable.

Paths with unprintable bytes are quoted as in Go. In JSON, invalid UTF-8 in "path" or "to" becomes
U+FFFD, and "path_base64" or "to_base64" has the exact bytes.`,
		Example: `  dfs watch /mnt/dfs/src
  dfs watch --after 3.1042 --once /mnt/dfs/src
  dfs watch --after -2h --once /mnt/dfs/home | grep remove
  dfs watch --json /mnt/dfs | jq -r 'select(.what == "write").path'
  dfs watch --json /mnt/dfs | jq -r '.path_base64 // (.path | @base64)'      # whatever the names are; for base64 -d`,
		Args: needArgs("a directory"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if once && after == "" {
				return usageError("dfs watch --once --after 3.1042 "+hint.Quote(args[0]),
					"dfs watch --once needs --after")
			}
			w := &watch{env: e, dir: args[0], json: asJSON}
			return w.run(cmd.Context(), after, once)
		},
	}
	cmd.Flags().StringVar(&after, "after", "", "start after this version or time (default: now)")
	cmd.Flags().BoolVar(&once, "once", false, "exit after the changes made so far")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print one JSON object per line")
	completeTimes(cmd, "after")
	return cmd
}

// watch is one run of the command.
type watch struct {
	env   *env
	dir   string // as the user named it
	json  bool
	mount mountcall.Mount
}

// watchEvent is a change as it is printed.
type watchEvent struct {
	When    string     `json:"time"`
	Version string     `json:"version"`
	Node    ids.NodeID `json:"node,omitempty"`
	Client  uint32     `json:"client,omitempty"` // in place of Node, for a client mount
	What    string     `json:"what"`
	Path    string     `json:"path"`
	To      string     `json:"to,omitempty"` // rename: the new path
	Dir     bool       `json:"dir,omitempty"`

	// The exact bytes of Path and To, if they are not valid UTF-8.
	PathBytes []byte `json:"path_base64,omitempty"`
	ToBytes   []byte `json:"to_base64,omitempty"`
}

func (w *watch) newEvent(c *mountcall.WatchEvent) *watchEvent {
	h := &watchEvent{When: c.At.String(), Version: c.Version.String(), Node: c.Node, What: c.What, Dir: c.IsDir}
	if c.Version == 0 {
		h.Version = mountcall.FormatTime(c.At)
	}
	if c.Node.IsClient() {
		h.Node = 0
		h.Client = c.Node.ClientNumber()
	}
	h.Path = filepath.Join(w.dir, string(c.Names[0].Path))
	if len(c.Names) > 1 {
		h.To = filepath.Join(w.dir, string(c.Names[1].Path))
	}
	return h
}

func (w *watch) run(ctx context.Context, after string, once bool) error {
	after, seen := timefmt.CutPosition(after)
	first, err := await(ctx, w.env, guessNode(w.dir), func() (mountcall.WatchReply, error) { return w.begin(ctx, after) })
	if err != nil {
		return err
	}
	at := first.Through
	if seen > 0 { // the rest of that moment comes first
		at--
	}
	for !once || at < first.Newest {
		page, err := w.ask(ctx, mountcall.WatchRequest{Dir: first.Dir, After: at})
		if ctx.Err() != nil {
			return nil
		} else if err != nil {
			return err
		}
		position := 0 // a page has all changes of its moments
		for i, c := range page.Events {
			position++
			if i > 0 && page.Events[i-1].At != c.At {
				position = 1
			}
			h := w.newEvent(&c)
			if c.What == mountcall.WatchThinned {
				return hint.Add(errs.New(errs.Stale, "the changes in %q at %v were thinned", h.Path, c.At),
					"leave out --after, or watch a directory that keeps its history; see: dfs retention")
			}
			if i+1 < len(page.Events) && page.Events[i+1].At == c.At {
				h.Version += fmt.Sprint(":", position)
			}
			if c.At > first.Through || position > seen {
				w.print(h, c.Node)
			}
		}
		at = page.Through
	}
	return nil
}

// begin finds the mount, the directory and the starting point.
func (w *watch) begin(ctx context.Context, after string) (none mountcall.WatchReply, _ error) {
	t, err := mountcall.ResolveDir(w.dir)
	if err != nil {
		return none, err
	}
	if t.Time != "" {
		return none, hint.Add(errs.New(errs.ReadOnly, "%s is a read-only historical path", w.dir),
			"to see what was done since then: dfs watch --after VERSION DIR")
	}
	w.mount = t.Mount
	req := mountcall.WatchRequest{Path: t.Path}
	if req.Version, err = ids.ParseVersion(after); err != nil && after != "" {
		if req.After, err = mountcall.ResolveTime(ctx, t, after); err != nil {
			return none, err
		}
	}
	return w.ask(ctx, req)
}

const (
	retryInterval = time.Second      // between requests to an unavailable mount
	slowReply     = 15 * time.Second // longer than a mount takes to report that it is waiting
)

// ask sends a request, and repeats it while the mount is unavailable or is being mounted again.
func (w *watch) ask(ctx context.Context, req mountcall.WatchRequest) (mountcall.WatchReply, error) {
	var told sync.Once
	tell := func(why any) { told.Do(func() { w.env.say("waiting for the node: %v", why) }) }
	defer time.AfterFunc(slowReply, func() { tell("the filesystem does not answer") }).Stop()
	for again := false; ; {
		reply, err := mountcall.Watch.Do(ctx, w.mount, req)
		switch {
		case err == nil || ctx.Err() != nil:
			return reply, cmp.Or(ctx.Err(), err)
		case errs.KindOf(err) == errs.Unavailable:
			tell(err)
		case guessMount(w.mount.Dir).Source != w.mount.Source:
			tell(w.mount.Dir + " is not mounted")
		case errs.KindOf(err) == errs.NotSupported && !again: // the request may have preceded the mount
			again = true
			continue
		default:
			return reply, err
		}
		if !tasks.Sleep(ctx, retryInterval) {
			return reply, ctx.Err()
		}
	}
}

func (w *watch) print(h *watchEvent, origin ids.NodeID) {
	if w.json {
		h.PathBytes = bytesIfNotUTF8(h.Path)
		h.ToBytes = bytesIfNotUTF8(h.To)
		line, _ := json.Marshal(h) // cannot fail for this type
		w.env.print("%s\n", line)
		return
	}
	path := describe.Path(h.Path)
	if h.To != "" {
		path += " -> " + describe.Path(h.To)
	}
	w.env.print("%s  %-8s  %s  %-8s  %s\n", h.When, h.Version, origin.Name(), h.What, path)
}

// bytesIfNotUTF8 returns the bytes of a path that a JSON string cannot represent, or nil.
func bytesIfNotUTF8(path string) []byte {
	if utf8.ValidString(path) {
		return nil
	}
	return []byte(path)
}

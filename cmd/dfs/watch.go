package main

import (
	"context"
	"encoding/json"
	"path/filepath"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/hlc"
	"dfs/internal/ids"

	"github.com/spf13/cobra"
)

func newWatch(e *env) *cobra.Command {
	var after string
	var once, asJSON bool
	cmd := &cobra.Command{
		Use:   "watch DIR",
		Short: "Print what any node changes below a directory",
		Long: `Print what is changed below a directory, by programs on any node, in the order in which it happened, until interrupted.

A line has the time, the version, the node, what was done (create, link, remove, rename, attrib, truncate, modify or write), and the path.
"modify" is when a program begins to write to a file, "write" when it closes that. What is printed is on the disks of all replicas, so it stays true
whatever crashes. To go on later where it ended, name the last version that was printed: nothing is missed or told twice, as long as
every moment since then is kept (dfs retention). It also begins after a time, written as behind @t=. With --once it ends when it has told everything so far:
what has changed since the last backup, and when did that file disappear?

Names may have any bytes. A line quotes a path that has others than printable ones, as Go does. JSON is text: where "path" (or "to", the new path of a
rename) is not valid UTF-8, its wrong bytes are shown as U+FFFD, and the object also has "path_base64" ("to_base64"), which is exact.`,
		Example: `  dfs watch /mnt/dfs/src
  dfs watch --after 3.1042 --once /mnt/dfs/src
  dfs watch --after -2h --once /mnt/dfs/home | grep remove
  dfs watch --json /mnt/dfs | jq -r 'select(.what == "write").path'
  dfs watch --json /mnt/dfs | jq -r '.path_base64 // (.path | @base64)'      # whatever the names are; for base64 -d`,
		Args: needArgs("a directory"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if once && after == "" {
				return usageError("dfs watch --once --after 3.1042 "+hint.Quote(args[0]), "dfs watch --once needs --after")
			}
			w := &watch{env: e, once: once, json: asJSON}
			if v, err := ids.ParseVersion(after); err == nil {
				w.after = v
			} else {
				w.since = after
			}
			return w.run(cmd.Context(), args[0])
		},
	}
	cmd.Flags().StringVar(&after, "after", "", "begin after this version or time, not now")
	cmd.Flags().BoolVar(&once, "once", false, "end when all that has happened so far is told")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print an object a line")
	return cmd
}

// watch is one run of the command.
type watch struct {
	env   *env
	once  bool
	json  bool
	data  string // of the node that is asked
	after ids.Version
	since string // if there is no version to begin after
	at    hlc.Timestamp
	tree  *tree
}

// happened is what is printed of a change.
type happened struct {
	When    string     `json:"time"`
	Version string     `json:"version"`
	Node    ids.NodeID `json:"node"`
	What    string     `json:"what"`
	Path    string     `json:"path"`
	To      string     `json:"to,omitempty"` // rename: the new path
	Dir     bool       `json:"dir,omitempty"`

	// The same paths, where JSON cannot have them.
	PathBytes []byte `json:"path_base64,omitempty"`
	ToBytes   []byte `json:"to_base64,omitempty"`
}

func (w *watch) run(ctx context.Context, dir string) error {
	at, err := w.env.findDir(ctx, dir)
	if err != nil {
		return err
	}
	if isPast(at.ino) {
		return hint.Add(errs.New(errs.ReadOnly, "%s is in the past, which does not change", dir), "to see what was done since then: dfs watch --after VERSION DIR")
	}
	w.data, w.tree = at.data, newTree(at.ino, filepath.Clean(dir))
	now, err := await(ctx, w.env, w.data, func() (ids.Version, error) { return w.begin(ctx) })
	if err != nil {
		return err
	}
	for !w.once || w.after < now {
		resp, err := w.ask(ctx, control.Request{Command: control.CommandChanges, After: w.after})
		if err != nil {
			return quiet(ctx, err)
		}
		for _, c := range resp.Changes.Changes {
			if c.What == control.Thinned && w.tree.known[c.Ino] {
				err := errs.New(errs.Stale, "the changes in %q at %v were thinned", w.tree.of(c.Ino), c.At)
				return hint.Add(err, "dfs retention")
			}
			h, unknown := w.tree.change(&c)
			if unknown != 0 { // a directory has come from outside
				w.at = c.At
				if err := w.learn(ctx, unknown); err != nil {
					return quiet(ctx, err)
				}
			}
			if h.Path != "" {
				w.print(&h)
			}
		}
		w.after = resp.Changes.Next
	}
	return nil
}

// begin learns what is there at the version to begin after, and returns the newest one.
func (w *watch) begin(ctx context.Context) (now ids.Version, err error) {
	newest, err := w.ask(ctx, control.Request{Command: control.CommandMoment})
	if err != nil {
		return 0, err
	}
	begin := newest
	if w.after != 0 || w.since != "" {
		if begin, err = w.ask(ctx, control.Request{Command: control.CommandMoment, After: w.after, Since: w.since}); err != nil {
			return 0, err
		}
	}
	w.after, w.at = begin.Moment.Version, begin.Moment.At
	return newest.Moment.Version, w.learn(ctx, w.tree.root)
}

// quiet makes the end by a signal no error.
func quiet(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// learn adds all that is below a directory to the tree, as of the present moment of the watch.
func (w *watch) learn(ctx context.Context, dir ids.Ino) error {
	for dirs := []ids.Ino{dir}; len(dirs) > 0; {
		dir, dirs = dirs[len(dirs)-1], dirs[:len(dirs)-1]
		req := control.Request{Command: control.CommandEntries, Ino: dir, At: w.at}
		for more := true; more; {
			resp, err := w.ask(ctx, req)
			if err != nil {
				return err
			}
			w.tree.know(dir)
			for _, e := range resp.Entries.Entries {
				w.tree.add(e.Ino, control.Place{Parent: dir, Name: e.Name})
				if req.Name = e.Name; e.Dir {
					dirs = append(dirs, e.Ino)
				}
			}
			more = resp.Entries.More
		}
	}
	return nil
}

// askAgain is how often a node that is not there is asked.
const askAgain = time.Second

// ask asks the node, and if that is stopped or cannot answer now, waits for it.
func (w *watch) ask(ctx context.Context, req control.Request) (control.Response, error) {
	for told := false; ; told = true {
		resp, err := control.Ask(ctx, w.data, req)
		if errs.KindOf(err) != errs.Unavailable || ctx.Err() != nil {
			return resp, err
		}
		if !told {
			w.env.say("waiting for the node: %v", err)
		}
		select {
		case <-ctx.Done():
			return resp, ctx.Err()
		case <-time.After(askAgain):
		}
	}
}

func (w *watch) print(h *happened) {
	if w.json {
		h.PathBytes, h.ToBytes = unlessText(h.Path), unlessText(h.To)
		line, _ := json.Marshal(h) // it has nothing that cannot be encoded
		w.env.print("%s\n", line)
		return
	}
	path := shown(h.Path)
	if h.To != "" {
		path += " -> " + shown(h.To)
	}
	w.env.print("%s  %-8s  node %d  %-8s  %s\n", h.When, h.Version, h.Node, h.What, path)
}

// unlessText returns the bytes of a path that JSON would lose.
func unlessText(path string) []byte {
	if utf8.ValidString(path) {
		return nil
	}
	return []byte(path)
}

// shown quotes a path that would not be one on a line.
func shown(path string) string {
	if q := strconv.Quote(path); len(q) != len(path)+2 || strings.Contains(path, " -> ") {
		return q
	}
	return path
}

package main

import (
	"context"
	"encoding/json"
	"fmt"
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
		Short: "Stream the changes below a directory",
		Long: `Print the changes below a directory, from all nodes and in order, until interrupted.

Each line has the time, version, node, event and path. Events are create, link, remove, rename,
attrib, truncate, modify (a program began to write) and write (it closed the file). A change is
printed once it is durable on all replicas.

To resume without gaps or repeats, pass the last printed version to --after. That works while every
moment since then is retained (dfs retention). --after also takes any time that @t= does. With
--once, the command exits when it has caught up.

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
			w := &watch{env: e, once: once, json: asJSON}
			if v, err := ids.ParseVersion(after); err == nil {
				w.after = v
			} else {
				w.since = after
			}
			return w.run(cmd.Context(), args[0])
		},
	}
	cmd.Flags().StringVar(&after, "after", "", "start after this version or time (default: now)")
	cmd.Flags().BoolVar(&once, "once", false, "exit after the changes made so far")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print one JSON object per line")
	return cmd
}

// watch is one run of the command.
type watch struct {
	env   *env
	once  bool
	json  bool
	data  string        // data directory of the node
	after ids.Version   // start version, or 0
	since string        // start time, used if after is 0
	at    hlc.Timestamp // all changes up to here are printed
	tree  *tree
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

// newWatchEvent returns the event for a change, without its paths.
func newWatchEvent(c *control.Change) watchEvent {
	h := watchEvent{When: c.At.String(), Version: c.Version.String(), Node: c.Node, What: c.What, Dir: c.Dir}
	if t := c.At.Time(); c.Version == 0 {
		h.Version = fmt.Sprintf("%d.%09d", t.Unix(), t.Nanosecond())
	}
	if c.Node.IsClient() {
		h.Node, h.Client = 0, uint32(c.Node.ClientNumber())
	}
	return h
}

func (w *watch) run(ctx context.Context, dir string) error {
	at, err := w.env.findDir(ctx, dir)
	if err != nil {
		return err
	}
	if isHistorical(at.ino) {
		return hint.Add(errs.New(errs.ReadOnly, "%s is a read-only historical path", dir),
			"to see what was done since then: dfs watch --after VERSION DIR")
	}
	w.data, w.tree = at.data, newTree(at.ino, filepath.Clean(dir))
	now, err := await(ctx, w.env, w.data, func() (hlc.Timestamp, error) { return w.begin(ctx) })
	if err != nil {
		return err
	}
	for !w.once || w.at < now {
		resp, err := w.ask(ctx, control.Request{Command: control.CommandChanges, At: w.at})
		if err != nil {
			return ignoreInterrupt(ctx, err)
		}
		for _, c := range resp.Changes.Changes {
			if c.What == control.Thinned && w.tree.known[c.Ino] {
				err := errs.New(errs.Stale, "the changes in %q at %v were thinned", w.tree.inodePath(c.Ino), c.At)
				return hint.Add(err, "dfs retention")
			}
			h, unknown := w.tree.change(&c)
			if unknown != 0 { // a directory was moved into the tree
				if err := w.loadSubtree(ctx, unknown, c.At); err != nil {
					return ignoreInterrupt(ctx, err)
				}
			}
			if h.Path != "" {
				w.print(&h)
			}
		}
		w.at = resp.Changes.Through
	}
	return nil
}

// begin loads the tree as of the starting point, and returns the time of the newest operation.
func (w *watch) begin(ctx context.Context) (now hlc.Timestamp, err error) {
	newest, err := w.ask(ctx, control.Request{Command: control.CommandPosition})
	if err != nil {
		return 0, err
	}
	begin := newest
	if w.after != 0 || w.since != "" {
		if begin, err = w.ask(ctx, control.Request{
			Command: control.CommandPosition, After: w.after, Since: w.since,
		}); err != nil {
			return 0, err
		}
	}
	w.at = begin.Position.At
	return newest.Position.At, w.loadSubtree(ctx, w.tree.root, w.at)
}

// ignoreInterrupt returns nil if the command was interrupted, and err otherwise.
func ignoreInterrupt(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// loadSubtree adds everything below dir, as of a timestamp, to the tree.
func (w *watch) loadSubtree(ctx context.Context, dir ids.Ino, at hlc.Timestamp) error {
	for dirs := []ids.Ino{dir}; len(dirs) > 0; {
		dir, dirs = dirs[len(dirs)-1], dirs[:len(dirs)-1]
		req := control.Request{Command: control.CommandEntries, Ino: dir, At: at}
		for more := true; more; {
			resp, err := w.ask(ctx, req)
			if err != nil {
				return err
			}
			w.tree.track(dir)
			for _, e := range resp.Entries.Entries {
				w.tree.add(e.Ino, control.Dentry{Parent: dir, Name: e.Name})
				req.Name = e.Name
				if e.Dir {
					dirs = append(dirs, e.Ino)
				}
			}
			more = resp.Entries.More
		}
	}
	return nil
}

// retryInterval is the delay between requests to an unavailable node.
const retryInterval = time.Second

// ask sends a request and retries while the node is unavailable.
func (w *watch) ask(ctx context.Context, req control.Request) (control.Response, error) {
	for told := false; ; told = true {
		resp, err := control.Call(ctx, w.data, req)
		if errs.KindOf(err) != errs.Unavailable || ctx.Err() != nil {
			return resp, err
		}
		if !told {
			w.env.say("waiting for the node: %v", err)
		}
		select {
		case <-ctx.Done():
			return resp, ctx.Err()
		case <-time.After(retryInterval):
		}
	}
}

func (w *watch) print(h *watchEvent) {
	if w.json {
		h.PathBytes, h.ToBytes = bytesIfNotUTF8(h.Path), bytesIfNotUTF8(h.To)
		line, _ := json.Marshal(h) // cannot fail for this type
		w.env.print("%s\n", line)
		return
	}
	path := quotePath(h.Path)
	if h.To != "" {
		path += " -> " + quotePath(h.To)
	}
	origin := fmt.Sprintf("node %d", h.Node)
	if h.Client != 0 {
		origin = fmt.Sprintf("client %d", h.Client)
	}
	w.env.print("%s  %-8s  %s  %-8s  %s\n", h.When, h.Version, origin, h.What, path)
}

// bytesIfNotUTF8 returns the bytes of a path that a JSON string cannot represent, or nil.
func bytesIfNotUTF8(path string) []byte {
	if utf8.ValidString(path) {
		return nil
	}
	return []byte(path)
}

// quotePath quotes a path that would be ambiguous in a line of output.
func quotePath(path string) string {
	if q := strconv.Quote(path); len(q) != len(path)+2 || strings.Contains(path, " -> ") {
		return q
	}
	return path
}

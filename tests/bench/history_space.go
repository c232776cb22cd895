package bench

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"dfs/internal/cli/devcluster"
)

// duFiles is the number of files in the directory that dfs du measures.
const duFiles = 1000

// space measures dfs du of a small directory and dfs snapshot list, beside many other files.
func (h History) space(ctx context.Context, c *devcluster.Cluster, s fileSet) (rows []HistoryResult, _ error) {
	prepare := func(c *devcluster.Cluster) error {
		h.Progress("writing " + s.String())
		err := errors.Join(s.write(ctx, c), os.Mkdir(inMount(c, "small"), 0o755))
		for i := 0; i < duFiles && err == nil; i += setFanOut { // from all over the set
			dir := filepath.Dir(s.path(c, i*(s.count/duFiles)))
			err = os.Rename(dir, inMount(c, "small", filepath.Base(dir)))
		}
		return err
	}
	du := func(binary string, c *devcluster.Cluster, dir string, files int) func(int) (timing, error) {
		return func(int) (timing, error) {
			t, err := timeProgram(ctx, c, h.Limit, 0, binary, "du", "-s", "--json", inMount(c, dir))
			var top [1]struct {
				Live int `json:"live_bytes"`
			}
			if err == nil && !t.stopped && (json.Unmarshal(t.output, &top) != nil || top[0].Live != files*s.size) {
				err = fmt.Errorf("dfs du of %d files reports %s", files, t.output)
			}
			return t, err
		}
	}
	list := func(binary string, c *devcluster.Cluster, flags ...string) func(int) (timing, error) {
		return func(int) (timing, error) {
			return timeProgram(ctx, c, h.Limit, 0, append([]string{binary, "snapshot", "list", inMount(c)}, flags...)...)
		}
	}
	rows = []HistoryResult{
		{Name: fmt.Sprintf("du of %d files among %d", duFiles, s.count), Baseline: cmp.Or(h.Against, "du of all")},
		{Name: fmt.Sprintf("snapshot list beside %d files", s.count), Baseline: cmp.Or(h.Against, "with --sizes")},
	}
	measure := func(baseDu, baseList func(int) (timing, error)) error {
		return errors.Join(h.alternate(&rows[0], du(h.Binary, c, "small", duFiles), baseDu),
			h.alternate(&rows[1], list(h.Binary, c), baseList))
	}
	if err := prepare(c); err != nil {
		return nil, err
	}
	if h.Against == "" {
		return rows, measure(du(h.Binary, c, ".", s.count), list(h.Binary, c, "--sizes"))
	}
	return rows, onDeployed(ctx, h.Against, h.Dir, ScaleNodes, func(base *devcluster.Cluster) error {
		if err := prepare(base); err != nil {
			return err
		}
		return measure(du(h.Against, base, "small", duFiles), list(h.Against, base))
	})
}

package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"text/tabwriter"
	"time"

	"dfs/tests/bench"

	"github.com/spf13/cobra"
)

const backupHelp = `Measure dfs backup on temporary clusters of three nodes with TCP and TLS. It uploads to MinIO on this
machine, and so does restic, which reads a snapshot. Both programs must be on PATH. The cases:

  changes  dfs backup sync after --changes among --files, against restic with its last backup and cache
  full     the first backup of --tree and --data, its space and the memory of a node; then dfs backup
           restore and dfs backup get, against restic restore into a new cluster and into a directory
  small    a client that writes and syncs files of 4 KiB during that first backup and during the
           continuous one after it, and the memory of a node, against no backup
  stream   the same for files of 16 MiB
  memory   the memory of dfs backup get and of dfs backup mount, each of which reads all of --files
  versions the first backup, restore and get of the case full, against the binary of --against
  lookup   dfs backup get of one of --files, after --uploads of which nine tenths find no change,
           against the binary of --against
  throttled the get and the restore of the case full while a proxy refuses 5% of the requests, against
           the same proxy without faults
  chain    the same for the backup of the case database, which has many small objects
  database cp of a file of 48 MiB out of dfs backup mount, after --database-uploads that each have 30
           changed pages, with 20 ms for each request: its bytes against dfs backup get, and its time
           against the binary of --against, if there is one

For times, RATIO is how many times as fast dfs is. For memory it is the difference of the peaks, on the
node and in the round where that is largest. The default sizes need about 30 GiB in --dir.`

func newBackup(e *env) *cobra.Command {
	var c bench.Backup
	cmd := &cobra.Command{
		Use:   "backup",
		Short: "Measure dfs backup against restic, and its cost to writers",
		Long:  backupHelp,
		Example: `  dfs-bench backup
  dfs-bench backup --only changes --files 1000
  dfs-bench backup --only full --tree docs --data 64 --rounds 1`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if c.Changes < 1 || c.Changes > c.Files {
				return usageError("for example: --files 1000 --changes 10", "the changes must be between 1 and the files")
			}
			if c.Tree == "" {
				root, err := exec.Command("go", "env", "GOROOT").Output()
				if err != nil {
					return usageError("name a source tree with --tree", "find the source of Go: %v", err)
				}
				c.Tree = filepath.Join(strings.TrimSpace(string(root)), "src")
			}
			if c.Binary, err = e.binary(); err != nil {
				return err
			}
			c.Progress = e.progress
			rows, err := c.Run(cmd.Context())
			if err != nil {
				return err
			}
			if e.asJSON {
				return printJSON(rows)
			}
			w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
			fmt.Fprintln(w, "CASE\tDFS\tBASELINE\t\tRATIO")
			for _, r := range rows {
				ratio := fmt.Sprintf("%.2f", r.Ratio)
				if r.Unit == bench.UnitResident {
					ratio = fmt.Sprintf("%+.0f MiB", r.Value-r.BaseValue)
				} else if r.Note != "" {
					ratio += " (" + r.Note + ")"
				}
				fmt.Fprintf(w, "%s\t%.4g %s\t%s\t%.4g %s\t%s\n", r.Name, r.Value, r.Unit, r.Baseline, r.BaseValue, r.Unit, ratio)
			}
			return w.Flush()
		},
	}
	f := cmd.Flags()
	f.StringVar(&c.Dir, "dir", os.TempDir(), "directory for the temporary data")
	f.StringSliceVar(&c.Only, "only", nil, "run only these cases: "+strings.Join(bench.BackupCases, ", "))
	f.StringVar(&c.Against, "against", "", "another dfs `binary`, for the cases versions, lookup and database")
	f.BoolVar(&c.Directory, "directory", false, "let dfs back up to a directory, and not to MinIO")
	f.IntVar(&c.Uploads, "uploads", 10_000, "number of uploads in the case lookup")
	f.IntVar(&c.DatabaseUploads, "database-uploads", 1500, "number of uploads in the cases chain and database")
	f.IntVar(&c.Rounds, "rounds", 3, "number of rounds; medians are reported")
	f.IntVar(&c.Files, "files", 100_000, "number of files in the cases changes, memory and lookup")
	f.IntVar(&c.Changes, "changes", 100, "how many of those change in a round")
	f.StringVar(&c.Tree, "tree", "", "`directory` with a source tree to back up (default: that of Go)")
	f.IntVar(&c.DataMiB, "data", 2048, "`MiB` of large files to back up, of which half compress")
	f.DurationVar(&c.Interval, "interval", time.Minute, "interval of the backup in the case small")
	f.DurationVar(&c.StreamInterval, "stream-interval", 4*time.Second,
		"the same for stream, which writes at full speed for five intervals")
	return cmd
}

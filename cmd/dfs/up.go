package main

import (
	"crypto/sha256"
	"encoding/hex"
	"os"
	"path/filepath"

	"dfs/internal/leaf/errs"
	"dfs/internal/node"

	"github.com/spf13/cobra"
)

func newUp(e *env) *cobra.Command {
	var c node.Config
	cmd := &cobra.Command{
		Use:        "up MOUNT",
		SuggestFor: []string{"start", "run"},
		Short:      "Mount a single-node filesystem",
		Long: `Run a standalone node, mount it on MOUNT, and serve until ^C, which unmounts it.

Without --data, each mount point gets its own data directory below $XDG_DATA_HOME/dfs,
~/.local/share/dfs or, if there is no home directory, /var/lib/dfs.

To add nodes or clients later, stop it and give its data directory to dfs init.`,
		Example: `  dfs up /mnt/dfs
  dfs up ~/files --data /big/disk/dfs`,
		Args: needArgs("a mount point"),
		RunE: func(cmd *cobra.Command, args []string) error {
			becomeFlusher()
			mount, err := filepath.Abs(args[0])
			if err != nil {
				return errs.Wrap(errs.Invalid, err, "%s", args[0])
			}
			c.Mount = mount
			if c.Data == "" {
				c.Data = defaultData(mount, os.Getenv)
			}
			return e.serve(cmd.Context(), c, "stop it with ^C")
		},
	}
	cmd.Flags().StringVar(&c.Data, "data", "", "data directory (default: one for each mount point)")
	cmd.Flags().IntVar(&c.Shards, "shards", 0, "number of data shards, for a new data directory (default 128)")
	e.registerFingerprintFlag(cmd.Flags())
	cmd.Flags().StringVar(&c.LogLevel, "log-level", "warn", "debug, info, warn or error")
	return cmd
}

// defaultData is the data directory that belongs to a mount point.
func defaultData(mount string, getenv func(string) string) string {
	sum := sha256.Sum256([]byte(mount))
	name := filepath.Base(mount)
	if mount == "/" {
		name = "root"
	}
	name += "-" + hex.EncodeToString(sum[:4])
	switch data, home := getenv("XDG_DATA_HOME"), getenv("HOME"); {
	case filepath.IsAbs(data):
		return filepath.Join(data, "dfs", name)
	case filepath.IsAbs(home) && home != "/":
		return filepath.Join(home, ".local", "share", "dfs", name)
	}
	return filepath.Join("/var/lib/dfs", name)
}

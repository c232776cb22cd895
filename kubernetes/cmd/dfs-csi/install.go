package main

import (
	"os"
	"os/exec"
	"path/filepath"

	"github.com/spf13/cobra"
)

func newInstall() *cobra.Command {
	return &cobra.Command{
		Use:   "install DIRECTORY",
		Short: "Copy the dfs command into a directory",
		Long:  "Copy the dfs command into a directory. As an init container, this gives a pod dfs log and dfs restore.",
		Args:  cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			path, err := exec.LookPath("dfs")
			if err != nil {
				return err
			}
			program, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			return os.WriteFile(filepath.Join(args[0], "dfs"), program, 0o755)
		},
	}
}

// Command dfs-csi is the Kubernetes driver of dfs, and the other programs that its chart runs. See docs/kubernetes.md.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"

	"github.com/spf13/cobra"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/watchdog"
)

// revision is the version of this program.
var revision = dataformat.Self().Version()

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "dfs-csi: error:", hint.Text(err))
		os.Exit(1)
	}
}

func run() error {
	if os.Args[0] == watchdog.Name {
		return watchdog.Main(os.Args[1:])
	}
	ctx, stop := signal.NotifyContext(context.Background(), watchdog.StopSignals()...)
	defer stop()
	return newRoot().ExecuteContext(ctx)
}

func newRoot() *cobra.Command {
	root := &cobra.Command{
		Use: "dfs-csi", Short: "The Kubernetes driver of dfs", Version: revision, SilenceErrors: true, SilenceUsage: true,
	}
	root.CompletionOptions.DisableDefaultCmd = true
	root.AddCommand(newController(), newNode(), newMounter(), newMember(), newInstall())
	return root
}

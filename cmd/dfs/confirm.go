package main

import (
	"bufio"
	"context"
	"fmt"
	"strings"

	"dfs/internal/errs"
	"dfs/internal/hint"

	"github.com/spf13/cobra"
)

// discardFlags are the flags of every command that can discard history.
type discardFlags struct{ yes, dryRun bool }

func (d *discardFlags) addTo(cmd *cobra.Command) {
	cmd.Flags().BoolVarP(&d.yes, "yes", "y", false, "do not ask")
	cmd.Flags().BoolVarP(&d.dryRun, "dry-run", "n", false, "show what would be discarded, and change nothing")
}

// confirm prints what a command would discard, and asks whether to go on, unless yes is set. It fails
// unless the answer is y, so a script without input needs --yes.
func (e *env) confirm(ctx context.Context, yes bool, effect string) error {
	if yes {
		return nil
	}
	fmt.Fprint(e.stderr, effect, "This cannot be undone. Continue? [y/N] ")
	answer := make(chan string, 1)
	go func() {
		line, _ := bufio.NewReader(e.stdin).ReadString('\n')
		answer <- line
	}()
	line := ""
	select {
	case line = <-answer:
	case <-ctx.Done():
	}
	if !strings.HasSuffix(line, "\n") || !isTerminal(e.stdin) {
		fmt.Fprintln(e.stderr)
	}
	if line = strings.ToLower(strings.TrimSpace(line)); line == "y" || line == "yes" {
		return nil
	}
	return hint.Add(errs.Wrap(errs.Interrupted, ctx.Err(), "nothing was changed"), "answer y, or pass --yes")
}

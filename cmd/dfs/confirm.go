package main

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"strings"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"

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
	line = strings.ToLower(strings.TrimSpace(line))
	if line == "y" || line == "yes" {
		return nil
	}
	return hint.Add(errs.Wrap(errs.Interrupted, ctx.Err(), "nothing was changed"), "answer y, or pass --yes")
}

// A proposal sends a change that may discard history. It returns the server's decision, and describes the
// loss for a person; the description is "" if nothing is lost.
type proposal func(control.Consent) (d control.Decision, effect string, err error)

// propose sends a change until the server applies it, and asks the user about each loss that the server
// reports. For a dry run it sends the change once, and returns the description of the loss.
func (e *env) propose(ctx context.Context, flags discardFlags, send proposal) (effect string, err error) {
	consent := control.Consent{DryRun: flags.dryRun, Ask: !flags.yes}
	for {
		decision, effect, err := send(consent)
		if err != nil || decision.Applied || flags.dryRun {
			return effect, err
		}
		if consent.Approved != "" {
			e.say("the directory or the settings have changed meanwhile")
		}
		if err := e.confirm(ctx, false, effect); err != nil {
			return "", err
		}
		consent.Approved = decision.Loss
	}
}

// printDryRun prints the description of a loss, which is "" if nothing would be lost.
func (e *env) printDryRun(effect string, asJSON bool) error {
	if asJSON {
		return e.printJSON(map[string]any{"dry_run": true, "discards": effect != "", "effect": strings.TrimSpace(effect)})
	}
	e.print("%s", cmp.Or(effect, "would discard nothing\n"))
	return nil
}

// approve reports whether a command should go on. effect describes what the command would discard, and
// returns "" if that is nothing. A dry run prints the description. Otherwise approve asks, if there is
// something to lose.
func (e *env) approve(ctx context.Context, d discardFlags, asJSON bool, effect func() (string, error)) (bool, error) {
	if d.yes && !d.dryRun {
		return true, nil
	}
	text, err := effect()
	switch {
	case err != nil:
		return false, err
	case d.dryRun:
		return false, e.printDryRun(text, asJSON)
	case text != "":
		err = e.confirm(ctx, false, text)
	}
	return err == nil, err
}

// approveNamed is approve for a command whose arguments already name what it gives up, such as
// --force or --lost. In a script they count as --yes. A person at a terminal is still asked.
func (e *env) approveNamed(ctx context.Context, d discardFlags, effect func() (string, error)) (bool, error) {
	d.yes = d.yes || !e.isInteractive()
	return e.approve(ctx, d, false, effect)
}

// isInteractive reports whether a person can see a question and answer it.
func (e *env) isInteractive() bool { return isTerminal(e.stdin) && isTerminal(e.stderr) }

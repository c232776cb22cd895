package main

import (
	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"

	"dfs/internal/leaf/errs"
)

// newManual returns the hidden command that generates man pages for packaging.
func newManual() *cobra.Command {
	return &cobra.Command{
		Use:     "manual DIR",
		Short:   "Write the manual pages",
		Long:    "Write a manual page for each command into DIR.",
		Example: "  dfs manual /usr/local/share/man/man1",
		Hidden:  true,
		Args:    needArgs("DIR"),
		RunE: func(cmd *cobra.Command, args []string) error {
			preformatHelp(cmd.Root())
			header := &doc.GenManHeader{Section: "1", Source: "dfs", Manual: "User Commands"}
			if err := doc.GenManTree(cmd.Root(), header, args[0]); err != nil {
				return errs.Wrap(errs.KindOf(err), err, "write a manual page")
			}
			return nil
		},
	}
}

// preformatHelp keeps the layout of the help texts, which package doc would parse as Markdown.
func preformatHelp(cmd *cobra.Command) {
	if cmd.Long != "" {
		cmd.Long = "```\n" + cmd.Long + "\n```"
	}
	for _, sub := range cmd.Commands() {
		preformatHelp(sub)
	}
}

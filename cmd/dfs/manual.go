package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"dfs/internal/errs"

	"github.com/spf13/cobra"
)

// newManual makes the command that packages are made with.
func newManual() *cobra.Command {
	return &cobra.Command{
		Use:     "manual DIR",
		Short:   "Write the manual pages",
		Long:    "Write a manual page for each command into DIR.",
		Example: "  dfs manual /usr/local/share/man/man1",
		Hidden:  true,
		Args:    needArgs("DIR"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return writeManual(cmd.Root(), args[0])
		},
	}
}

// writeManual writes the page of a command and those of all below it.
func writeManual(cmd *cobra.Command, dir string) error {
	var page strings.Builder
	manualPage(&page, cmd)
	name := filepath.Join(dir, pageName(cmd)+".1")
	if err := os.WriteFile(name, []byte(page.String()), 0o644); err != nil {
		return errs.Wrap(errs.KindOf(err), err, "write a manual page")
	}
	for _, c := range cmd.Commands() {
		if c.IsAvailableCommand() {
			if err := writeManual(c, dir); err != nil {
				return err
			}
		}
	}
	return nil
}

// pageName is what to give to man: dfs-dev-start.
func pageName(cmd *cobra.Command) string { return strings.ReplaceAll(cmd.CommandPath(), " ", "-") }

// manualPage prints the help of a command in the format of man(7). It is laid out for a terminal already, and stays so.
func manualPage(w io.Writer, cmd *cobra.Command) {
	fmt.Fprintf(w, ".TH %s 1 \"\" dfs \"User Commands\"\n", strings.ToUpper(pageName(cmd)))
	fmt.Fprintf(w, ".SH NAME\n%s \\- %s\n", pageName(cmd), verbatim(cmd.Short))
	section := func(title, text string) {
		if text = strings.Trim(text, "\n"); text != "" {
			fmt.Fprintf(w, ".SH %s\n.nf\n%s\n.fi\n", title, verbatim(text))
		}
	}
	section("SYNOPSIS", cmd.UseLine())
	section("DESCRIPTION", cmd.Long)
	section("OPTIONS", hideBoolValues(cmd.LocalFlags().FlagUsages()))
	section("EXAMPLES", cmd.Example)
	var others []string
	if cmd.HasParent() {
		others = append(others, pageName(cmd.Parent())+"(1)")
	}
	for _, c := range cmd.Commands() {
		if c.IsAvailableCommand() {
			others = append(others, pageName(c)+"(1)")
		}
	}
	fmt.Fprintf(w, ".SH SEE ALSO\n%s\n", verbatim(strings.Join(others, ", ")))
}

// verbatim has man show a text as it is.
func verbatim(text string) string {
	text = strings.NewReplacer(`\`, `\e`, "-", `\-`).Replace(text)
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		if strings.HasPrefix(line, ".") || strings.HasPrefix(line, "'") {
			lines[i] = `\&` + line
		}
	}
	return strings.Join(lines, "\n")
}

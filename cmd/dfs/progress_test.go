package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	"dfs/internal/api/control"

	"golang.org/x/sys/unix"
)

// onTerminal runs fn with a pseudo-terminal as stderr, and returns what the terminal received.
func onTerminal(t *testing.T, typed string, fn func(e *env)) string {
	t.Setenv("TERM", "xterm")
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer master.Close()
	if err := unix.IoctlSetPointerInt(int(master.Fd()), unix.TIOCSPTLCK, 0); err != nil {
		t.Fatal(err)
	}
	number, err := unix.IoctlGetInt(int(master.Fd()), unix.TIOCGPTN)
	if err != nil {
		t.Fatal(err)
	}
	terminal, err := os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := master.WriteString(typed); err != nil {
		t.Fatal(err)
	}
	fn(&env{stdin: terminal, stderr: terminal})
	terminal.Close()
	shown, _ := io.ReadAll(master) // it ends with EIO
	return string(shown)
}

func TestProgressIsDrawnAndCleared(t *testing.T) {
	shown := onTerminal(t, "", func(e *env) {
		bar := e.newProgress(inBytes, false)
		var moves transfers
		moves.show(bar, &control.Status{Phase: control.Waiting, Log: control.Log{Bytes: 3 << 20}})
		moves.show(bar, &control.Status{Phase: control.Serving, Rebalancing: &control.Rebalancing{
			Bytes: 8 << 20, Moves: []control.Move{{Bytes: 4 << 20, Copied: 2 << 20}},
		}})
		if !moves.show(bar, &control.Status{Phase: control.Serving}) {
			t.Error("a serving node without moves has not settled")
		}
	})
	for _, want := range []string{"catching up", "3.0 MiB", "moving data", "25%"} {
		if !strings.Contains(shown, want) {
			t.Errorf("the terminal did not get %q: %q", want, shown)
		}
	}
	if !strings.HasSuffix(shown, " \r") || strings.Contains(shown, "\n") {
		t.Errorf("the bar was not cleared: %q", shown)
	}
}

func TestProgressNeedsTerminalAndNoJSON(t *testing.T) {
	draw := func(e *env, asJSON bool) {
		bar := e.newProgress(inItems, asJSON)
		bar.set("working", 1, 2)
		bar.clear()
	}
	var piped bytes.Buffer
	draw(&env{stderr: &piped}, false)
	if shown := onTerminal(t, "", func(e *env) { draw(e, true) }); shown != "" || piped.Len() > 0 {
		t.Errorf("got %q with --json and %q in a pipe", shown, &piped)
	}
}

package faults

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// checkGrowth lets every mount extend some small files by one byte. After each byte, every mount must read
// all that was written (FT3). Tests call checkGrowth before their first fault and after every round, when
// all mounts serve.
//
// The files last for the whole test, and a reader on each mount keeps two of them open. So each kernel
// enters the next fault with their pages and sizes in its cache.
//
// A fault can leave a mount without rights, and no writer waits for such a mount. After the first fault,
// sendfile(2) may therefore stop short at first, but must catch up by itself. read(2) gets no such time.
func (c *cluster) checkGrowth() {
	c.t.Helper()
	afterFault := c.growth != nil
	if !afterFault {
		c.growth = &growth{agent: spawn(c.t, "calls")}
		c.growth.agent.must(c.t, call{Op: "mkdir", Path: c.path(1, "growing")})
	}
	g := c.growth
	for _, writer := range upTo(len(c.All())) {
		for i, file := range growingFiles {
			next := string(rune('a' + len(g.contents[i])%26))
			g.agent.must(c.t, call{Op: file.write, Path: c.path(writer, "growing", file.name), Data: next})
			g.contents[i] += next
			for _, reader := range upTo(len(c.All())) {
				var got string
				waitFor(c.t, fmt.Sprintf("sendfile on mount %d to catch up", reader), func() bool {
					got = g.agent.must(c.t, call{Op: file.read, Path: c.path(reader, "growing", file.name)}).Data
					short := got != g.contents[i] && strings.HasPrefix(g.contents[i], got)
					return !short || !afterFault || file.read != "send"
				})
				if got != g.contents[i] {
					c.t.Fatalf("FT3: mount %d has extended the file %q to %q, and mount %d reads %q",
						writer, file.name, g.contents[i], reader, got)
				}
			}
		}
	}
}

// growingFiles has the calls that extend and read each file of checkGrowth.
var growingFiles = [...]struct{ name, write, read string }{
	{"reopened", "extend", "get"},
	{"followed", "append", "follow"},
	{"sent", "append", "send"},
}

// growth is the state of checkGrowth.
type growth struct {
	agent    *process
	contents [len(growingFiles)]string
}

// grow writes at the end of a file, and syncs so that no later fault may lose the bytes.
func (c *call) grow(flags int) error {
	f, err := os.OpenFile(c.Path, os.O_CREATE|flags, 0o644)
	if err != nil {
		return err
	}
	_, err = f.Seek(0, io.SeekEnd)
	if err == nil {
		_, err = f.WriteString(c.Data)
	}
	return errors.Join(err, f.Sync(), f.Close())
}

// follow reads a file through a descriptor that stays open. It opens the file again if the descriptor has
// died with its mount. The call "send" uses sendfile(2), for which the kernel trusts its cache without a request.
func (c *call) follow(a *reply, held map[string]*os.File) (err error) {
	read := preadAll
	if c.Op == "send" {
		read = sendAll
	}
	if f := held[c.Path]; f != nil {
		a.Data, err = read(f)
		// The call fails if the mount was killed or fenced. It comes second, since it may refresh the cache.
		if _, dead := f.Seek(0, unix.SEEK_DATA); dead == nil {
			return err
		}
		f.Close()
	}
	held[c.Path], err = os.Open(c.Path)
	if err == nil {
		a.Data, err = read(held[c.Path])
	}
	return err
}

func preadAll(f *os.File) (string, error) {
	text, err := io.ReadAll(io.NewSectionReader(f, 0, maxSmallFile))
	return string(text), err
}

func sendAll(f *os.File) (string, error) {
	out, in, err := os.Pipe()
	if err != nil {
		return "", err
	}
	defer out.Close()
	_, err = unix.Sendfile(int(in.Fd()), int(f.Fd()), new(int64), maxSmallFile)
	in.Close()
	text, readErr := io.ReadAll(out)
	return string(text), errors.Join(err, readErr)
}

package interpose

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"math"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"dfs/internal/leaf/hint"
)

// memcached is the profile of memcached 1.6. It is the server's argv. The background threads need
// no options: like the workers, they run in a deterministic order.
//
// Its saved state has two files: memcachedItems and memcachedSettings.
type memcached []string

const (
	// memcachedItems has a command for each item that stores it, so a bare server can load it too.
	memcachedItems = "items"
	// memcachedSettings has the memory limit in MiB, as it is and as the arguments gave it, and the
	// last CAS value.
	memcachedSettings = "settings"
)

// memcachedValued are the short options that take a value.
const memcachedValued = "abBcDefIlmnNopPRstuUxyY"

// memcachedRejected lists the options that cannot work: a letter, the long name and the reason.
var memcachedRejected = []struct{ short, long, why string }{
	{"d", "daemon", "the server must stay in the foreground"},
	{"s", "unix-socket", "the server must listen on a TCP port"},
	{"e", "memory-file", "dfs keeps the items across restarts"},
	{"A", "enable-shutdown", "a client could stop all copies"},
	{"Z", "enable-ssl", "dfs reads the items in plain text to compare and save them"},
	{"S", "enable-sasl", "dfs reads the items without a password to compare and save them"},
	{"Y", "auth-file", "dfs reads the items without a password to compare and save them"},
	{"X", "disable-dumping", "dfs lists the items to compare and save them"},
}

func newMemcached(args []string, maxFiles uint64) (memcached, error) {
	for rest := args; len(rest) > 0; {
		var options []string
		options, rest = nextMemcachedOptions(rest)
		if err := checkMemcachedOptions(options); err != nil {
			return nil, err
		}
	}
	// Of two equal options the last counts. -u has an effect only for root, and is required then.
	// A crawler that never sleeps finishes within a step, and so is free whenever the adapter needs
	// it.
	defaults := []string{"memcached", "-u", "root", "-c", strconv.FormatUint(maxFiles, 10)}
	return slices.Concat(defaults, args, []string{"-p", "11211", "-U", "0", "-o", "lru_crawler_sleep=0"}), nil
}

// nextMemcachedOptions splits the first argument as getopt_long does. It returns the names of its
// options, followed by "=" and the value if the last has one, and the remaining arguments.
func nextMemcachedOptions(args []string) (options, rest []string) {
	arg := args[0]
	rest = args[1:]
	if long, ok := strings.CutPrefix(arg, "--"); ok {
		if !strings.Contains(long, "=") && len(rest) > 0 && !strings.HasPrefix(rest[0], "-") {
			return []string{long + "=" + rest[0]}, rest[1:]
		}
		return []string{long}, rest
	}
	for i := 1; i < len(arg) && arg[0] == '-'; i++ {
		letter := arg[i : i+1]
		value := arg[i+1:]
		if !strings.Contains(memcachedValued, letter) {
			options = append(options, letter)
			continue
		}
		if value == "" && len(rest) > 0 {
			value = rest[0]
			rest = rest[1:]
		}
		return append(options, letter+"="+value), rest
	}
	return options, rest
}

func checkMemcachedOptions(options []string) error {
	for _, option := range options {
		name, value, _ := strings.Cut(option, "=")
		why := ""
		for _, r := range memcachedRejected {
			if name == r.short || name == r.long {
				why = r.why
			}
		}
		switch {
		case (name == "B" || name == "protocol") && value == "binary":
			why = "dfs uses the text protocol to compare and save the items; by default both protocols work"
		case (name == "o" || name == "extended") && strings.Contains(value, "ext_path"):
			why = "dfs cannot save items that are in external storage"
		}
		if why != "" {
			dashes := "--"[:min(len(name), 2)]
			return hint.Add(fmt.Errorf("the option %s%s cannot be replicated: %s", dashes, option, why), "remove it")
		}
	}
	return nil
}

func (m memcached) newAdapter() adapter { return new(memcachedAdapter) }

func (m memcached) command(*Config) ([]string, adapter, error) { return m, m.newAdapter(), nil }

func (m memcached) convert(dump, state string) error {
	line, _, _ := strings.Cut(string(readHead(dump)), "\n")
	if _, _, err := parseItem(line); err != nil {
		return hint.Add(fmt.Errorf("%s is not a dump of memcached", dump),
			"make one with: memcached-tool HOST:PORT dump > FILE")
	}
	return cmp.Or(copyFile(dump, filepath.Join(state, memcachedItems)),
		os.WriteFile(filepath.Join(state, memcachedSettings), []byte("0 0 0\n"), 0o600))
}

type memcachedAdapter struct {
	GivenLimit uint64 // of memory, in MiB
}

func (memcachedAdapter) observe(*Batch) {}

// memcachedWindow is the number of items whose values are requested at once.
const memcachedWindow = 128

// An item is the metadata of a value.
type item struct {
	key        string
	flags, cas uint64
	expiry     int64 // in Unix seconds, or 0
}

// command returns the line that stores the item with a value of that size. The server would ignore
// a CAS value, so the line has it as the opaque token.
func (it item) command(size int) string {
	key, flag := it.name()
	return fmt.Sprintf("ms %s %d F%d T%d O%d q%s\r\n", key, size, it.flags, it.expiry, it.cas, flag)
}

// name returns the key for a meta command, and the flag that it needs. Base 64 cannot serve for all
// keys, because the limit of 250 bytes applies to the encoding.
func (it item) name() (key, flag string) {
	if strings.ContainsAny(it.key, "\x00\r\n ") {
		return base64.StdEncoding.EncodeToString([]byte(it.key)), " b"
	}
	return it.key, ""
}

// parseItem parses a result of item.command, or a line of memcached-tool's dump, which has no CAS
// value: add KEY FLAGS EXPIRY SIZE
func parseItem(line string) (it item, size uint32, err error) {
	verb, rest, _ := strings.Cut(strings.TrimRight(line, "\r\n"), " ")
	it.key, rest, _ = strings.Cut(rest, " ")
	switch verb {
	case "ms":
		_, err = fmt.Sscanf(rest, "%d F%d T%d O%d q", &size, &it.flags, &it.expiry, &it.cas)
	case "add", "set":
		_, err = fmt.Sscanf(rest, "%d %d %d", &it.flags, &it.expiry, &size)
	default:
		err = errors.ErrUnsupported
	}
	if err == nil && verb == "ms" && strings.HasSuffix(rest, " b") {
		var key []byte
		key, err = base64.StdEncoding.DecodeString(it.key)
		it.key = string(key)
	}
	if err != nil || it.key == "" {
		return it, 0, fmt.Errorf("malformed item %.100q", line)
	}
	return it, size, nil
}

// parseListed parses a line of a listing: key=a%20b exp=-1 la=1700000000 cas=2 fetch=no cls=1
// size=63
func parseListed(line string) (it item, err error) {
	words := strings.Fields(line)
	if len(words) < 2 || !strings.HasPrefix(words[0], "key=") {
		return it, errReply(line)
	}
	key, err := url.PathUnescape(words[0][len("key="):])
	if err == nil {
		it.expiry, err = strconv.ParseInt(strings.TrimPrefix(words[1], "exp="), 10, 64)
	}
	if err != nil {
		return it, errReply(line)
	}
	it.key = key
	it.expiry = max(it.expiry, 0)
	return it, nil
}

// listItems writes a line for each item. It walks the hash table, because a walk of the LRU lists
// could miss items that move between them.
func listItems(c *conversation, to io.Writer) error {
	for _, setting := range []string{"enable", "sleep 0"} { // a client may have changed them
		c.sendf("lru_crawler %s\r\n", setting)
		if _, err := c.line(); err != nil {
			return err
		}
	}
	c.sendf("lru_crawler metadump hash\r\n")
	for w := bufio.NewWriter(to); ; {
		line, err := c.line()
		if err != nil || line == "END" {
			return cmp.Or(err, w.Flush())
		} else if !strings.HasPrefix(line, "key=") {
			return errReply(line)
		}
		fmt.Fprintln(w, line)
	}
}

// writeItems writes the command for each item. It leaves their order of eviction as it is.
func writeItems(c *conversation, to io.Writer) error {
	// The listing holds locks until it ends, so it must wait in a file.
	list, err := os.CreateTemp(c.s.cfg.Dir, "list")
	if err != nil {
		return err
	}
	defer list.Close()
	os.Remove(list.Name())
	if err := listItems(c, list); err != nil {
		return err
	}
	lines := bufio.NewScanner(io.NewSectionReader(list, 0, math.MaxInt64))
	w := bufio.NewWriterSize(to, 64<<10)
	for window := []item(nil); ; window = window[:0] {
		for len(window) < memcachedWindow && lines.Scan() {
			it, err := parseListed(lines.Text())
			if err != nil {
				return err
			}
			window = append(window, it)
		}
		if len(window) == 0 {
			return cmp.Or(lines.Err(), w.Flush())
		}
		for _, it := range window {
			key, flag := it.name()
			c.sendf("mg %s v f c u%s\r\n", key, flag)
		}
		for _, it := range window {
			line, err := c.line()
			if err != nil {
				return err
			} else if line == "EN" { // expired or flushed
				continue
			}
			var size uint32
			if _, err := fmt.Sscanf(line, "VA %d f%d c%d", &size, &it.flags, &it.cas); err != nil {
				return errReply(line)
			}
			value, err := c.block(int(size))
			if err != nil {
				return err
			}
			fmt.Fprintf(w, "%s%s\r\n", it.command(len(value)), value)
		}
	}
}

func (memcachedAdapter) digest(s *Server, time int64) PendingDigest {
	return s.digestClone(time, writeItems)
}

// stat returns a number from the reply to a command such as "stats".
func stat(c *conversation, command, name string) (value uint64, err error) {
	c.sendf("%s\r\n", command)
	for line, err := c.line(); line != "END"; line, err = c.line() {
		if err != nil {
			return 0, err
		}
		fmt.Sscanf(line, "STAT "+name+" %d", &value)
	}
	return value, nil
}

func memoryLimit(c *conversation) (mib uint64, err error) {
	limit, err := stat(c, "stats settings", "maxbytes")
	return limit >> 20, err
}

func (k *memcachedAdapter) save(s *Server, time int64, state string) error {
	items, err := os.OpenFile(filepath.Join(state, memcachedItems), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	var limit, cas uint64
	err = s.converse(time, func(c *conversation) (err error) {
		if limit, err = memoryLimit(c); err != nil {
			return err
		}
		if err = writeItems(c, items); err == nil {
			cas, err = lastCAS(c, 0) // may evict an item, so it comes last
		}
		return err
	})
	return cmp.Or(err, items.Close(),
		os.WriteFile(filepath.Join(state, memcachedSettings), fmt.Appendln(nil, limit, k.GivenLimit, cas), 0o600))
}

// lastCAS uses up 1+n CAS values and returns the last. It returns 0 if they are disabled (-C), or
// if the server is full and does not evict (-M).
func lastCAS(c *conversation, n int) (cas uint64, err error) {
	key := base64.StdEncoding.EncodeToString([]byte("\x00dfs replicate\x00"))
	c.sendf("ms %s 1 b c\r\n0\r\n%smd %[1]s b q\r\nmn\r\n", key, strings.Repeat("ma "+key+" b c\r\n", n))
	for line, err := c.line(); line != "MN"; line, err = c.line() {
		if err != nil {
			return 0, err
		}
		fmt.Sscanf(line, "HD c%d", &cas)
	}
	return cas, nil
}

func (k *memcachedAdapter) load(s *Server) error {
	return s.converse(s.cfg.Time, func(c *conversation) (err error) {
		if k.GivenLimit, err = memoryLimit(c); err != nil || s.cfg.State == "" {
			return err
		}
		var limit, given, cas uint64
		settings, err := os.ReadFile(filepath.Join(s.cfg.State, memcachedSettings))
		if err == nil {
			_, err = fmt.Sscan(string(settings), &limit, &given, &cas)
		}
		if err != nil {
			return err
		}
		if given != k.GivenLimit { // new arguments take precedence over cache_memlimit
			limit = k.GivenLimit
		}
		items, err := os.Open(filepath.Join(s.cfg.State, memcachedItems))
		if err != nil {
			return err
		}
		defer items.Close()
		l := &itemLoader{c: c, items: bufio.NewReaderSize(items, 64<<10)}
		return l.load(limit, cas)
	})
}

// An itemLoader stores the saved items in an empty server.
//
// A client may still hold the CAS value of an item, so the items must keep theirs, and no later
// version may get an old one. memcached has no command for that before version 1.6.27, and none for
// the counter at all. The loader therefore has the library set the counter before each item.
type itemLoader struct {
	c       *conversation
	items   *bufio.Reader
	counter uint64 // the value by which the library finds the counter; 0 if there is none
	value   bytes.Buffer
}

func (l *itemLoader) load(limit, last uint64) (err error) {
	// Each size class gets its first page even above the limit, so whether the items fit depends on
	// their order.
	if err := l.setLimit(limit, limit+limit/8+64); err != nil {
		return err
	}
	if l.counter, err = findCounter(l.c); err != nil {
		return err
	}
	highest, err := l.loadItems()
	if err != nil {
		return err
	}
	if n, err := stat(l.c, "stats", "evictions"); err != nil || n > 0 {
		return cmp.Or(err, hint.Add(fmt.Errorf("%d items do not fit into %d MiB", n, limit), "raise the option -m"))
	}
	l.setCounter(max(last, highest))
	return l.setLimit(limit, limit)
}

// setLimit sets the memory limit, in MiB, unless the command could not set it back to final.
func (l *itemLoader) setLimit(final, limit uint64) error {
	if final < 8 {
		return nil
	}
	l.c.sendf("cache_memlimit %d\r\n", limit)
	_, err := l.c.line() // a server with preallocated memory (-L) refuses
	return err
}

// findCounter gives the counter of CAS values a value that no other global variable has, and
// returns it. Increments advance that counter, but not the count of stored items.
func findCounter(c *conversation) (uint64, error) { return lastCAS(c, 1776) }

// setCounter begins a step in which the server's last CAS value is last.
func (l *itemLoader) setCounter(last uint64) {
	if l.counter != 0 {
		l.c.batch.Step(l.c.time, internalCalls)
		l.c.batch.addNumber(recordCounter, l.counter, last)
	}
}

// loadItems returns the highest CAS value of the items.
func (l *itemLoader) loadItems() (highest uint64, err error) {
	for {
		it, err := l.next()
		if err == io.EOF {
			return highest, l.confirm()
		} else if err != nil {
			return 0, err
		}
		if it.cas == 0 {
			it.cas = highest + 1
		}
		highest = max(highest, it.cas)
		l.setCounter(it.cas - 1)
		l.c.sendf("%s%s", it.command(l.value.Len()-2), l.value.Bytes())
		if l.c.batch.Size() > 512<<10 {
			if err := l.confirm(); err != nil {
				return 0, err
			}
		}
	}
}

// next reads an item, and its value with the end of the line.
func (l *itemLoader) next() (item, error) {
	line, err := l.items.ReadSlice('\n')
	if len(line) == 0 {
		return item{}, err
	}
	it, size, err := parseItem(string(line))
	if err != nil {
		return it, err
	}
	l.value.Reset()
	_, err = io.CopyN(&l.value, l.items, int64(size)+2)
	if err != nil || !bytes.HasSuffix(l.value.Bytes(), []byte("\r\n")) {
		return it, fmt.Errorf("the value of item %.100q is truncated", it.key)
	}
	return it, nil
}

// confirm fails unless the server has stored all items so far.
func (l *itemLoader) confirm() error {
	l.c.sendf("mn\r\n")
	return l.c.expect("MN")
}

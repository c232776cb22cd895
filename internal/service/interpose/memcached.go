package interpose

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"dfs/internal/leaf/hint"
)

// memcached is the profile of memcached 1.6. It is the server's argv. The background threads need
// no options: like the workers, they run in a deterministic order.
//
// Its saved state is the memory limit in MiB, the list of items, and the last CAS value. An item
// has two fields: "KEY FLAGS EXPIRY CAS", with the key quoted, and the value.
type memcached []string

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
	arg, rest := args[0], args[1:]
	if long, ok := strings.CutPrefix(arg, "--"); ok {
		if !strings.Contains(long, "=") && len(rest) > 0 && !strings.HasPrefix(rest[0], "-") {
			return []string{long + "=" + rest[0]}, rest[1:]
		}
		return []string{long}, rest
	}
	for i := 1; i < len(arg) && arg[0] == '-'; i++ {
		letter, value := arg[i:i+1], arg[i+1:]
		if !strings.Contains(memcachedValued, letter) {
			options = append(options, letter)
			continue
		}
		if value == "" && len(rest) > 0 {
			value, rest = rest[0], rest[1:]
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

func (m memcached) command(*Config, *stateReader) ([]string, adapter, error) {
	return m, memcachedAdapter{}, nil
}

type memcachedAdapter struct{}

func (memcachedAdapter) observe(*Batch) {}

// memcachedWindow is the number of items whose values are requested at once.
const memcachedWindow = 128

// An item is the metadata of a value.
type item struct {
	key        string
	flags, cas uint64
	expiry     int64 // in Unix seconds, or 0
}

func (it item) String() string {
	return fmt.Sprintf("%q %d %d %d", it.key, it.flags, it.expiry, it.cas)
}

// name returns the key for a meta command, and the flag that it needs. Base 64 cannot serve for all
// keys, because the limit of 250 bytes applies to the encoding.
func (it item) name() (key, flag string) {
	if strings.ContainsAny(it.key, "\x00\r\n ") {
		return base64.StdEncoding.EncodeToString([]byte(it.key)), " b"
	}
	return it.key, ""
}

func parseItem(s string) (it item, err error) {
	if _, err := fmt.Sscanf(s, "%q %d %d %d", &it.key, &it.flags, &it.expiry, &it.cas); err != nil {
		return it, fmt.Errorf("malformed item %.100q in the saved state", s)
	}
	return it, nil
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
	it.key, it.expiry = key, max(it.expiry, 0)
	return it, nil
}

// listItems walks the hash table. A walk of the LRU lists could miss items that move between them.
func listItems(c *conversation) ([]item, error) {
	for _, setting := range []string{"enable", "sleep 0"} { // a client may have changed them
		c.sendf("lru_crawler %s\r\n", setting)
		if _, err := c.line(); err != nil {
			return nil, err
		}
	}
	c.sendf("lru_crawler metadump hash\r\n")
	var items []item
	for {
		line, err := c.line()
		if err != nil || line == "END" {
			return items, err
		}
		it, err := parseListed(line)
		if err != nil {
			return nil, err
		}
		items = append(items, it)
	}
}

// writeItems writes the list of items. It leaves their order of eviction as it is.
func writeItems(c *conversation, w *stateWriter) error {
	items, err := listItems(c)
	if err != nil {
		return err
	}
	slices.SortFunc(items, func(a, b item) int { return strings.Compare(a.key, b.key) })
	for window := range slices.Chunk(items, memcachedWindow) {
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
			w.field([]byte(it.String()))
			w.field(value)
		}
	}
	w.field(nil)
	return nil
}

func (memcachedAdapter) digest(c *conversation, w io.Writer) error {
	state := newStateWriter(w)
	if err := writeItems(c, state); err != nil {
		return err
	}
	return state.flush()
}

func (memcachedAdapter) save(c *conversation, w *stateWriter) error {
	c.sendf("stats settings\r\n")
	var limit uint64
	for line, err := c.line(); line != "END"; line, err = c.line() {
		if err != nil {
			return err
		}
		fmt.Sscanf(line, "STAT maxbytes %d", &limit)
	}
	w.field(strconv.AppendUint(nil, limit>>20, 10))
	if err := writeItems(c, w); err != nil {
		return err
	}
	cas, err := lastCAS(c, 0) // may evict an item, so it comes last
	w.field(strconv.AppendUint(nil, cas, 10))
	return err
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

func (memcachedAdapter) load(s *Server, state *stateReader) error {
	if state == nil {
		return nil
	}
	return s.converse(s.cfg.Time, func(c *conversation) error {
		l := &itemLoader{c: c, state: state}
		return l.load()
	})
}

// An itemLoader stores the saved items in an empty server.
//
// A client may still hold the CAS value of an item, so the items must keep theirs, and no later
// version may get an old one. memcached has no command for that before version 1.6.27, and none for
// the counter at all. The loader therefore has the library set the counter before each item.
type itemLoader struct {
	c       *conversation
	state   *stateReader
	counter uint64 // the value by which the library finds the counter; 0 if there is none
	field   bytes.Buffer
}

func (l *itemLoader) load() error {
	limit, err := l.number()
	if err != nil {
		return err
	}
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
	last, err := l.number()
	if err != nil {
		return err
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

func (l *itemLoader) number() (uint64, error) {
	if err := l.state.field(&l.field); err != nil {
		return 0, err
	}
	return strconv.ParseUint(l.field.String(), 10, 64)
}

// setCounter begins a step in which the server's last CAS value is last.
func (l *itemLoader) setCounter(last uint64) {
	if l.counter != 0 {
		l.c.batch.Step(l.c.time)
		l.c.batch.add(recordCounter, l.counter, binary.LittleEndian.AppendUint64(nil, last))
	}
}

// loadItems returns the highest CAS value of the items.
func (l *itemLoader) loadItems() (highest uint64, err error) {
	for {
		if err := l.state.field(&l.field); err != nil {
			return 0, err
		} else if l.field.Len() == 0 {
			return highest, l.confirm()
		}
		it, err := parseItem(l.field.String())
		if err != nil {
			return 0, err
		}
		if err := l.state.field(&l.field); err != nil {
			return 0, err
		}
		highest = max(highest, it.cas)
		l.setCounter(it.cas - 1)
		key, flag := it.name()
		l.c.sendf("ms %s %d F%d T%d q%s\r\n%s\r\n", key, l.field.Len(), it.flags, it.expiry, flag, l.field.Bytes())
		if l.c.batch.Size() > 512<<10 {
			if err := l.confirm(); err != nil {
				return 0, err
			}
		}
	}
}

// confirm fails unless the server has stored all items so far.
func (l *itemLoader) confirm() error {
	l.c.sendf("mn\r\n")
	return l.c.expect("MN")
}

package interpose

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

func memcachedRequest(intn func(int) int) string {
	k, size := intn(400), 1+intn(3)*intn(3)*30000
	switch intn(8) {
	case 0, 1:
		return fmt.Sprintf("set k%d %d %d %d\r\n%s\r\n", k, intn(9), intn(2)*intn(3), size, strings.Repeat("v", size))
	case 2:
		return fmt.Sprintf("add a%d 0 0 1\r\n1\r\n", k%5)
	case 3:
		return fmt.Sprintf("append a%d 0 0 1\r\n%d\r\n", k%5, intn(10))
	case 4:
		return fmt.Sprintf("ma n%d N0 D%d v c\r\n", k%5, k)
	case 5:
		return fmt.Sprintf("gets a%d\r\n", k%5)
	default:
		return fmt.Sprintf("mg k%d s t c l h\r\n", k)
	}
}

// items returns the commands that store the items, in order.
func (r *replica) items() []string {
	var text strings.Builder
	if err := r.converse(r.now, func(c *conversation) error { return writeItems(c, &text) }); err != nil {
		r.t.Fatal(err)
	}
	return slices.Sorted(strings.SplitSeq("\r\n"+text.String()+"ms ", "\r\nms "))
}

// A listing of several times the credit of a conversation loses no item.
func TestMemcachedManyItems(t *testing.T) {
	r := launch(t, Config{Program: inspect(t, "memcached")})
	var input strings.Builder
	for i := range 50000 {
		fmt.Fprintf(&input, "set key%d 0 0 1 noreply\r\nx\r\n", i)
	}
	r.ask(1, input.String())
	if stats := r.restart().ask(1, "stats\r\n"); !strings.Contains(stats, "STAT curr_items 50000\r") {
		t.Error(stats)
	}
}

// IP1, IP4: with four workers and all background threads, through eviction and a restart.
func TestMemcachedCopiesStayEqual(t *testing.T) {
	p := inspect(t, "memcached", "-t", "4", "-m", "8")
	w := newWorkload(t, 300, memcachedRequest)
	r := playEqually(t, p, "", epoch, w)
	stats := r.ask(1, "stats\r\n")
	if !strings.Contains(stats, "STAT threads 4") || strings.Contains(stats, "STAT evictions 0") {
		t.Errorf("no evictions, or not four threads: %s", stats)
	}
	r.pass(4 * time.Second) // the server rounds the time, so an item may expire a second earlier or later
	before := r.items()
	if r = r.restart(); !slices.Equal(r.items(), before) {
		t.Error("a restart changed the items")
	}
	playEqually(t, p, r.save(), r.now, w[:50])
}

// IP4: items keep their flags, expiry and CAS value, and no CAS value is used twice.
func TestMemcachedSave(t *testing.T) {
	r := launch(t, Config{Program: inspect(t, "memcached")})
	empty := r.digest()
	r.want(1, "set flushed 0 0 1\r\nx\r\nflush_all", "STORED OK")
	r.pass(2 * time.Second)
	r.want(1, "set a%b 7 0 3\r\none\r\nset brief 0 5 0\r\n\r\nms AAEgCg== 1 b\r\nx", "STORED STORED HD")
	r.want(1, "set gone 0 0 1\r\nx\r\ndelete gone\r\ncache_memlimit 99", "STORED DELETED OK")
	r.want(1, "gets a%b", "VALUE a%b 7 3 3 one END")
	long := strings.Repeat("é", 125)
	r.want(1, "set "+long+" 0 0 1\r\nx", "STORED")
	before := r.items()

	if r = r.restart(); !slices.Equal(r.items(), before) || r.digest() == empty {
		t.Errorf("before the restart %q, after it %q", before, r.items())
	}
	r.want(1, "gets a%b flushed gone", "VALUE a%b 7 3 3 one END")
	r.want(1, "mg "+long+" v", "VA 1 x")
	r.want(1, "mg AAEgCg== b v", "VA 1 x")
	r.want(1, "cas a%b 0 0 3 3\r\ntwo\r\ngets a%b", "STORED VALUE a%b 0 3 9 two END")
	if settings := r.ask(1, "stats settings\r\n"); !strings.Contains(settings, fmt.Sprint("maxbytes ", 99<<20)) {
		t.Errorf("the memory limit is lost: %.100s", settings)
	}
	r.pass(3 * time.Second)
	r.want(1, "get brief", "VALUE brief 0 0  END")
	r.pass(3 * time.Second)
	r.want(1, "get brief", "END")
}

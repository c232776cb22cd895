package bench

import (
	"os"
	"testing"
	"time"
)

func TestObjects(t *testing.T) {
	c := Objects{
		Transports: []string{"tls"}, Size: 256, Window: 100, Dir: t.TempDir(), Time: 100 * time.Millisecond,
		Worker: shortConfig(t).Worker, Progress: func(string) {},
	}
	rows, err := c.Run(t.Context())
	if err != nil || len(rows) != 3 {
		t.Fatalf("got %+v, %v", rows, err)
	}
	for _, r := range rows {
		if r.PerSecond <= 0 || r.Ratio != r.PerSecond/rows[0].PerSecond {
			t.Errorf("got %+v", r)
		}
	}
	if left, err := os.ReadDir(c.Dir); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

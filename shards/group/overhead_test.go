package group

import (
	"testing"

	"dfs/internal/index"
)

// GR9: unversioned rows, such as locks, count for as long as they exist, however often they are written.
func TestMeterCountsGrowth(t *testing.T) {
	m := meter{Writer: index.New(index.NewMem(), index.Config{}).Begin().Writer(1, 1)}
	key := []byte("key")
	for _, size := range []int{100, 100, 1000, 10} {
		m.PutUnversioned(key, make([]byte, size))
		if want := int64(len(key) + size); m.growth != want {
			t.Errorf("the growth is %d, want %d", m.growth, want)
		}
	}
	m.DeleteUnversioned(key)
	m.DeleteUnversioned(key)
	m.Delete([]byte("absent"))
	if m.growth != 0 || m.accounted != 0 {
		t.Errorf("the growth is %d, and %d bytes are accounted for", m.growth, m.accounted)
	}
}

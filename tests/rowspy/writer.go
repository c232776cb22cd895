package rowspy

import "dfs/internal/index"

// A Writer reports each access to a versioned row before it takes place.
type Writer struct {
	index.Writer
	OnRead  func(key []byte)
	OnWrite func(key, value []byte) // value is nil for a deletion
}

// Get implements index.Writer.
func (w Writer) Get(key []byte) ([]byte, bool) {
	w.OnRead(key)
	return w.Writer.Get(key)
}

// Scan implements index.Writer.
func (w Writer) Scan(from, to []byte, fn func(key, value []byte) bool) {
	w.Writer.Scan(from, to, func(key, value []byte) bool {
		w.OnRead(key)
		return fn(key, value)
	})
}

// Last implements index.Writer.
func (w Writer) Last(from, to []byte) (key, value []byte, ok bool) {
	if key, value, ok = w.Writer.Last(from, to); ok {
		w.OnRead(key)
	}
	return key, value, ok
}

// Put implements index.Writer.
func (w Writer) Put(key, value []byte) {
	w.OnWrite(key, value)
	w.Writer.Put(key, value)
}

// Add implements index.Writer.
func (w Writer) Add(key, value []byte) {
	w.OnWrite(key, value)
	w.Writer.Add(key, value)
}

// Delete implements index.Writer.
func (w Writer) Delete(key []byte) {
	w.OnWrite(key, nil)
	w.Writer.Delete(key)
}

package nvm

// Dir is a directory of files, without subdirectories.
type Dir interface {
	// Create creates a zero-filled file of size bytes, reserves its space, and opens it for reading
	// and writing. It returns errs.Exists if the name is in use. If the space cannot be reserved,
	// it returns errs.NoSpace and leaves no file behind.
	Create(name string, size int64) (File, error)
	// Open opens a file for reading. It returns errs.NotFound if the file does not exist.
	Open(name string) (File, error)
	// OpenWrite opens an existing file for reading and writing. If a crash left the file shorter
	// than size bytes, OpenWrite extends it and reserves the space.
	OpenWrite(name string, size int64) (File, error)
	// List returns the files, sorted by name.
	List() ([]Entry, error)
	// Remove unlinks a file. Open handles remain usable until they are closed.
	Remove(name string) error
	// Rename renames a file, replacing any file named to. Open handles of the replaced file remain
	// usable until they are closed.
	Rename(from, to string) error
	// Sync makes all creations, removals and renames so far durable (N1).
	Sync() error
	// String returns a name for use in messages.
	String() string
}

// Entry is the name of a file in a Dir and its size in bytes.
type Entry struct {
	Name string
	Size int64
}

// File is an open file.
type File interface {
	// ReadAt implements io.ReaderAt.
	ReadAt(p []byte, off int64) (int, error)
	// WriteAt writes the concatenation of parts at off. It returns errs.Invalid unless the whole
	// range lies within the file. After an error, any subset of the data may have been written.
	WriteAt(off int64, parts ...[]byte) error
	// Persist makes everything written so far durable (N1, N5).
	Persist() error
	// Close releases the file without persisting it.
	Close() error
	// String returns a name for use in messages.
	String() string
}

func totalLen(parts [][]byte) int64 {
	n := int64(0)
	for _, p := range parts {
		n += int64(len(p))
	}
	return n
}

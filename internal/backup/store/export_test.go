package store

import "time"

// SetSilence sets how long a store waits for progress.
func SetSilence(s Store, silence time.Duration) {
	switch s := s.(type) {
	case *bucket:
		s.silence = silence
	case *directory:
		s.silence = silence
	}
}

// AgeSettings makes an S3 store read its settings again, as it does after some time.
func AgeSettings(s Store) { s.(*bucket).reloadAt = time.Time{} }

// Publishers are the ways in which a directory names a file.
var Publishers = &publishers

// LoseHelper ends the helper, as if it had been killed.
func LoseHelper() error {
	link.mu.Lock()
	defer link.mu.Unlock()
	return link.calls.CloseWrite()
}

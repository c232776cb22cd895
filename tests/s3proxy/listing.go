package s3proxy

import (
	"cmp"
	"net/http"
	"net/url"
	"regexp"
	"slices"
)

var (
	entryPattern = regexp.MustCompile(`(?s)<Contents>.*?</Contents>|<Version>.*?</Version>`)
	keyPattern   = regexp.MustCompile(`<Key>(.*?)</Key>`)
	classPattern = regexp.MustCompile(`<StorageClass>.*?</StorageClass>`)
)

// editEntries replaces each entry of a page of a listing with the result of edit.
func editEntries(page []byte, edit func(key string, entry []byte) []byte) []byte {
	return entryPattern.ReplaceAllFunc(page, func(entry []byte) []byte {
		key, _ := url.QueryUnescape(string(keyPattern.FindSubmatch(entry)[1]))
		return edit(key, entry)
	})
}

// age may make a page of a listing stale. The page is then an earlier reply to the same request,
// which may have objects that are gone. Or the page lacks recent uploads: the last few, or any.
func (p *Proxy) age(e *exchange, request string, page []byte) []byte {
	p.mu.Lock()
	earlier := p.listings[request]
	p.listings[request] = page
	recent := slices.Clone(p.uploads[max(0, len(p.uploads)-cmp.Or(e.Recent, 8)):])
	p.mu.Unlock()

	switch {
	case !e.draw(e.Stale) || len(recent) == 0:
		return page
	case earlier != nil && e.random.IntN(3) == 0:
		return earlier
	case e.toss():
		recent = recent[e.random.IntN(len(recent)):]
	default:
		recent = slices.DeleteFunc(recent, func(string) bool { return e.toss() })
	}
	return editEntries(page, func(key string, entry []byte) []byte {
		if slices.Contains(recent, key) && e.class(key) == Standard { // an archived object is old
			return nil
		}
		return entry
	})
}

// showClasses gives the archived objects in a page of a listing their storage class.
func (e *exchange) showClasses(page []byte) []byte {
	if e.Class == nil || e.HideClass {
		return page
	}
	return editEntries(page, func(key string, entry []byte) []byte {
		if e.class(key) == Standard {
			return entry
		}
		return classPattern.ReplaceAll(entry, []byte("<StorageClass>GLACIER</StorageClass>"))
	})
}

// showClass adds the storage class of an object to the header of a response.
func (e *exchange) showClass(header http.Header) {
	class := e.class(e.Key)
	if class == Standard || e.HideClass {
		return
	}
	header.Set("X-Amz-Storage-Class", "GLACIER")
	if class == Thawed {
		header.Set("X-Amz-Restore", `ongoing-request="false", expiry-date="Fri, 01 Jan 2100 00:00:00 GMT"`)
	}
}

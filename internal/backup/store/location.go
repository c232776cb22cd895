package store

import (
	"cmp"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/minio/minio-go/v7/pkg/s3utils"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// IsDir reports whether the Location is a directory, and not in a bucket.
func (l Location) IsDir() bool { return filepath.IsAbs(l.Target) }

// schemeLike also matches the mistyped URLs s3:bucket and s3:/bucket, so that Parse refuses them.
// If Parse took them for relative paths, the backup would go to the local disk.
var schemeLike = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9+.-]*:`)

// Parse returns the Location of a target, which is s3://BUCKET, s3://BUCKET/PREFIX, file:///DIRECTORY or a
// path. The endpoint is the URL of an S3 server, such as https://s3.example.com:9000. If it is empty, Parse
// takes AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL or endpoint_url of the AWS profile, and failing those, Amazon S3.
//
// Its errors are of kind errs.Invalid. They quote no URL, because that might contain a password.
func Parse(target, endpoint string) (Location, error) {
	scheme := strings.ToLower(schemeLike.FindString(target))
	rest, slashes := strings.CutPrefix(target[len(scheme):], "//")
	switch {
	case target == "":
		return Location{}, badTarget("the target is empty")
	case scheme == "":
		return parseDirectory(target, endpoint)
	case scheme == "s3:" && slashes:
		return parseBucket(rest, endpoint)
	case scheme == "file:" && slashes:
		dir, err := url.PathUnescape(rest)
		if err != nil || !filepath.IsAbs(dir) {
			return Location{}, badTarget("the target is not of the form file:///DIRECTORY")
		}
		return parseDirectory(dir, endpoint)
	case scheme == "http:" || scheme == "https:":
		return Location{}, hint.Add(errs.New(errs.Invalid, "the target is the URL of a server"),
			"give that as the endpoint, and s3://BUCKET/PREFIX as the target")
	}
	return Location{}, badTarget("the target is neither an s3:// URL nor a directory")
}

func badTarget(problem string) error {
	return hint.Add(errs.New(errs.Invalid, "%s", problem), "write s3://BUCKET/PREFIX or /DIRECTORY")
}

func passwordIn(what string) error {
	return hint.Add(errs.New(errs.Invalid, "%s contains a user name or password", what),
		"remove them, and %s", credentialsHint)
}

func parseDirectory(dir, endpoint string) (Location, error) {
	if endpoint != "" {
		return Location{}, hint.Add(errs.New(errs.Invalid, "a directory has no endpoint"),
			"omit the endpoint, or write the target as s3://BUCKET/PREFIX")
	}
	dir, err := filepath.Abs(dir)
	if err != nil {
		return Location{}, errs.Wrap(errs.Invalid, err, "resolve the target")
	}
	if dir == "/" {
		return Location{}, hint.Add(errs.New(errs.Invalid, "the target is the root directory"),
			"give the backup a directory of its own")
	}
	return Location{Target: dir}, nil
}

func parseBucket(path, endpoint string) (Location, error) {
	name, prefix, _ := strings.Cut(path, "/")
	// A secret key may contain slashes, so the @ can be in what looks like the prefix.
	if strings.ContainsAny(name, ":@") && strings.Contains(path, "@") {
		return Location{}, passwordIn("the target")
	}
	if strings.Contains(name, ":") || s3utils.CheckValidBucketName(name) != nil {
		return Location{}, hint.Add(errs.New(errs.Invalid, "the target has no valid bucket name"),
			"write s3://BUCKET/PREFIX, and give the address of the server as the endpoint")
	}
	target := "s3://" + name
	for element := range strings.FieldsFuncSeq(prefix, func(r rune) bool { return r == '/' }) {
		if element == "." || element == ".." || s3utils.CheckValidObjectName(element) != nil {
			return Location{}, badTarget("the prefix has an element that is blank, . or .., or is not UTF-8")
		}
		target += "/" + element
	}
	endpoint = cmp.Or(endpoint, os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL"))
	if endpoint == "" {
		config, err := readProfile(configFile())
		if err != nil {
			return Location{}, errs.Wrap(errs.Invalid, err, "look for an endpoint")
		}
		endpoint = config["endpoint_url"]
		if endpoint == "" {
			return Location{Target: target}, nil
		}
	}
	server, err := parseEndpoint(endpoint)
	if err != nil {
		return Location{}, err
	}
	return Location{Target: target, Endpoint: server.String()}, nil
}

// parseEndpoint returns a URL with only a scheme and a host.
func parseEndpoint(endpoint string) (*url.URL, error) {
	if strings.Contains(endpoint, "@") {
		return nil, passwordIn("the endpoint")
	}
	u, err := url.Parse(endpoint)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" ||
		strings.Trim(u.Path, "/") != "" || u.RawQuery != "" || u.Fragment != "" {
		return nil, hint.Add(errs.New(errs.Invalid, "the endpoint is not the URL of a server"),
			"write https://HOST or http://HOST:PORT, without a bucket or path")
	}
	return &url.URL{Scheme: u.Scheme, Host: strings.ToLower(u.Host)}, nil
}

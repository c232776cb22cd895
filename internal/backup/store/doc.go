// Package store reads and writes the objects of a backup, in an S3 bucket or in a directory.
//
// An object is written once and never changed. So if a bucket keeps versions, the oldest version of
// a name is the object, and this package ignores later versions and delete markers.
//
// That rule protects the backup from an attacker who has the credentials of a node. S3's object
// lock forbids deleting a version for some time. But it still allows uploading a newer version, or
// adding a delete marker, which makes the name look absent. A reader of the current version would
// get the attacker's data, or nothing.
//
// Reading old versions needs the rights s3:ListBucketVersions and s3:GetObjectVersion. Reclaiming
// space needs s3:DeleteObjectVersion. With only s3:ListBucket, s3:GetObject, s3:PutObject and
// s3:DeleteObject, a Store sees the current versions. A Store never creates a bucket.
//
// The bucket or directory is also called the target. A share is a network filesystem, such as NFS,
// that holds a directory target. A node is a server of the cluster that writes the backup.
//
// # Failures
//
// Judge says what an answer of the store means, for all readers and writers (answer.go). An answer
// that dfs does not know never means that an object is gone or damaged. A Policy says how long a
// request is repeated (policy.go).
//
// A Store relies on one kind of consistency: once Create has returned, a request by name finds the
// object. Listings may lag behind.
//
// # Settings
//
// Credentials come from the first of these that is configured. No request is ever anonymous.
//
//  1. AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, with AWS_SESSION_TOKEN.
//  2. AWS_WEB_IDENTITY_TOKEN_FILE and AWS_ROLE_ARN.
//  3. The profile AWS_PROFILE in ~/.aws/credentials or ~/.aws/config: keys, credential_process or single
//     sign-on, but not role_arn. AWS_SHARED_CREDENTIALS_FILE and AWS_CONFIG_FILE name other files.
//  4. The role of an ECS task or an EKS pod.
//  5. The role of an EC2 instance, unless AWS_EC2_METADATA_DISABLED is true.
//
// The region is AWS_REGION, AWS_DEFAULT_REGION, the profile's, or else what the server says. AWS_CA_BUNDLE,
// HTTPS_PROXY, HTTP_PROXY and NO_PROXY apply. A Store reads its settings again after a minute, or halfway to
// the expiry of temporary keys, and at once if the server refuses them.
package store

package client

import (
	"context"
	"io"
	"net/http"
	"net/url"
)

// CatalogImage is a well-known cloud image that can be imported by name.
type CatalogImage struct {
	Name  string `json:"name"`
	Title string `json:"title"`
	// URL is the publisher's image, and Checksums the publisher's list of checksums.
	URL       string `json:"url"`
	Checksums string `json:"checksums"`
}

// ListCatalogImages returns the catalog of cloud images.
func (c *Client) ListCatalogImages(ctx context.Context) ([]CatalogImage, error) {
	return get[[]CatalogImage](ctx, c, "/v1/image-catalog")
}

// ExportVM returns the disk of a stopped VM as a standalone qcow2 file. The caller closes it.
func (c *Client) ExportVM(ctx context.Context, ref string) (io.ReadCloser, error) {
	return c.stream(ctx, http.MethodGet, vmPath(ref)+"/export", nil)
}

// ExportDiskImage returns an image as a qcow2 file, or an ISO image unchanged. The caller closes it.
func (c *Client) ExportDiskImage(ctx context.Context, name string) (io.ReadCloser, error) {
	return c.stream(ctx, http.MethodGet, "/v1/images/"+url.PathEscape(name)+"/export", nil)
}

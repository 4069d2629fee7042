package client

import (
	"context"
	"net/http"
	"time"
)

// WorkshopCapacityRequest is the body of POST /v1/workshops/capacity. Its fields are described at [CreateWorkshopRequest].
type WorkshopCapacityRequest struct {
	Template    string `json:"template,omitempty"`
	Image       string `json:"image,omitempty"`
	CPUs        int    `json:"cpus,omitempty"`
	MemoryBytes int64  `json:"memory_bytes,omitempty"`
	DiskBytes   int64  `json:"disk_bytes,omitempty"`
	Places      int    `json:"places"`
}

// WorkshopCapacity reports how many seats the nodes could run now.
type WorkshopCapacity struct {
	// Fits is at most Places, the requested number.
	Fits   int `json:"fits"`
	Places int `json:"places"`
	// Resources is the size of one seat.
	Resources Resources `json:"resources"`
}

// CheckWorkshopCapacity reports how many seats of a planned workshop fit on the nodes. It creates nothing.
func (c *Client) CheckWorkshopCapacity(ctx context.Context, req WorkshopCapacityRequest) (WorkshopCapacity, error) {
	var out WorkshopCapacity
	_, err := c.call(ctx, http.MethodPost, "/v1/workshops/capacity", req, &out)
	return out, err
}

// RosterReport is the response of POST /v1/workshops/roster/report.
type RosterReport struct {
	People []RosterEntry `json:"people"`
	// Notes name the encoding, the used and the ignored columns, and each row that was skipped or merged.
	Notes []string `json:"notes"`
	// EncodingAssumed means that the file does not identify its encoding.
	EncodingAssumed bool `json:"encoding_assumed,omitempty"`
}

// PreviewWorkshopRequest is the body of POST /v1/workshops/{id}/preview.
type PreviewWorkshopRequest struct {
	// Token is described at [JoinWorkshopRequest].
	Token string `json:"token"`
}

// WorkshopPreview is what the holder of a link sees before joining.
type WorkshopPreview struct {
	// Title is the workshop's title, or else its name.
	Title    string    `json:"title"`
	Deadline time.Time `json:"deadline"`
}

// PreviewWorkshop describes the workshop of a link without taking a seat. It needs no key.
func (c *Client) PreviewWorkshop(ctx context.Context, id, token string) (WorkshopPreview, error) {
	var out WorkshopPreview
	_, err := c.call(ctx, http.MethodPost, workshopPath(id)+"/preview", PreviewWorkshopRequest{Token: token}, &out)
	return out, err
}

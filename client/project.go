package client

import (
	"context"
	"net/http"
	"net/url"
	"time"
)

// ProjectHeader selects the project of a request. The default is the key's project, or "default" for root on the server. Only root and
// cluster administrators can select another. The value "all" reads from all projects.
const ProjectHeader = "X-Cloister-Project"

// ProjectQuery is the query parameter that selects the project where a browser cannot set a header: WebSockets, event streams, images and
// links. It is valid only with a session cookie.
const ProjectQuery = "project"

// WithProject returns a client whose requests address the named project. An empty name selects the caller's default. Both clients share their
// connections.
func (c *Client) WithProject(name string) *Client {
	next := *c
	next.project = name
	return &next
}

// Project is a project with the counts of its resources.
type Project struct {
	Name        string `json:"name"`
	Description string `json:"description,omitempty"`
	// CreatedAt is zero for the built-in project "default".
	CreatedAt time.Time `json:"created_at,omitzero"`
	// CreatedBy is the ID of the key that created it. It is empty for root on the server.
	CreatedBy string `json:"created_by,omitempty"`
	// Sandboxes counts the running and paused sandboxes.
	Sandboxes int `json:"sandboxes"`
	Templates int `json:"templates"`
	Snapshots int `json:"snapshots"`
	Volumes   int `json:"volumes"`
	Networks  int `json:"networks"`
	VMs       int `json:"vms"`
	Images    int `json:"images"`
	Workshops int `json:"workshops,omitempty"`
	Keys      int `json:"keys"`
	// Users counts the users who have a role in the project.
	Users int `json:"users"`
	// Quota is nil if the project has none.
	Quota *Quota `json:"quota,omitempty"`
	// Use is nil if the server is too old to support quotas.
	Use *QuotaUsage `json:"use,omitempty"`
	// EgressCeiling is nil if the project has none.
	EgressCeiling *EgressCeiling `json:"egress_ceiling,omitempty"`
	// CheckpointEvery is the default interval between the recovery points of its sandboxes.
	CheckpointEvery string `json:"checkpoint_every,omitempty"`
	// Engine and the following fields are described at [UpdateProjectRequest].
	Engine          string `json:"engine,omitempty"`
	ConvertSaves    bool   `json:"convert_saves,omitempty"`
	CreateWait      string `json:"create_wait,omitempty"`
	BuildEnv        string `json:"build_env,omitempty"`
	ImageUser       bool   `json:"image_user,omitempty"`
	ImageMode       string `json:"image_mode,omitempty"`
	CommandText     bool   `json:"command_text,omitempty"`
	RetainPaused    string `json:"retain_paused,omitempty"`
	RetainSnapshots string `json:"retain_snapshots,omitempty"`
	RetainTemplates string `json:"retain_templates,omitempty"`
	// ImageNameMode is the image mode of creates from image names that select none.
	ImageNameMode string `json:"image_name_mode,omitempty"`
	// Services is nil if the project has none.
	Services *[]string `json:"services,omitempty"`
}

// CreateProjectRequest is the body of POST /v1/projects.
type CreateProjectRequest struct {
	// Name is 1 to 63 characters of a-z, 0-9 and '-'. It starts with a letter.
	Name        string `json:"name"`
	Description string `json:"description,omitempty"`
}

// ListProjects returns all projects.
func (c *Client) ListProjects(ctx context.Context) ([]Project, error) {
	return get[[]Project](ctx, c, "/v1/projects")
}

// GetProject returns a project by name.
func (c *Client) GetProject(ctx context.Context, name string) (Project, error) {
	return get[Project](ctx, c, "/v1/projects/"+url.PathEscape(name))
}

// CreateProject creates a project.
func (c *Client) CreateProject(ctx context.Context, req CreateProjectRequest) (Project, error) {
	var out Project
	_, err := c.call(ctx, http.MethodPost, "/v1/projects", req, &out)
	return out, err
}

// DeleteProject deletes an empty project.
func (c *Client) DeleteProject(ctx context.Context, name string) error {
	_, err := c.call(ctx, http.MethodDelete, "/v1/projects/"+url.PathEscape(name), nil, nil)
	return err
}

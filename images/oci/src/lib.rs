//! Container images: references, registries, archives and layers.

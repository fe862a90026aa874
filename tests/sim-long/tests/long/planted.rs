//! The simulators find each fault that is planted into the product.

mod membership;
mod ranges;
mod services;

//! Prints batches of audit records on a second thread, so that the nodes can keep searching in the meantime.

use super::progress::ReadProgress;
use super::record_format::{CSV_HEADER, audit_record_json, audit_record_line, write_audit_record_csv};
use crate::failure::Failure;
use crate::output::write_stdout_unless_closed;
use crate::output_format::OutputFormat;
use claviger_client::v1;
use tokio::task::JoinHandle;

/// Slightly more than the size of a typical record in CSV.
const LINE_BYTES: usize = 320;

/// The result of printing a batch, and the batch's records. The result is `Ok(false)` if the output was closed. The printing thread
/// returns the records instead of freeing them, because freeing them on the printing thread is slower.
type PrintedBatch = (Result<bool, Failure>, Vec<v1::AuditPage>);

pub struct RecordPrinter {
    format: OutputFormat,
    progress: ReadProgress,
    needs_header: bool,
    printing: Option<JoinHandle<PrintedBatch>>,
}

impl RecordPrinter {
    pub fn new(format: OutputFormat, progress: ReadProgress) -> RecordPrinter {
        RecordPrinter { format, progress, needs_header: format == OutputFormat::Csv, printing: None }
    }

    /// Waits until the previous batch is printed, and then starts to print `records` in the background. Returns false if the output
    /// was closed.
    pub async fn start_printing(&mut self, records: Vec<v1::AuditPage>) -> Result<bool, Failure> {
        // Yield so that other tasks can run even if the previous batch is already done.
        tokio::task::yield_now().await;
        if !self.await_previous_batch().await? {
            return Ok(false);
        }

        let format = self.format;
        let progress = self.progress.clone();
        let needs_header = std::mem::take(&mut self.needs_header);
        self.printing = Some(tokio::task::spawn_blocking(move || {
            let mut lines = if needs_header { format!("{CSV_HEADER}\r\n") } else { String::new() };
            lines.reserve(records.len() * LINE_BYTES);
            for record in &records {
                match format {
                    OutputFormat::Csv => write_audit_record_csv(record, &mut lines),
                    OutputFormat::Json => lines += &audit_record_json(record).to_string(),
                    OutputFormat::Table => lines += &audit_record_line(record),
                }
                lines += if format == OutputFormat::Csv { "\r\n" } else { "\n" };
            }
            (progress.suspend(|| write_stdout_unless_closed(lines.as_bytes())), records)
        }));

        Ok(true)
    }

    /// Prints the last batch, and removes the progress line.
    pub async fn finish(mut self, records: Vec<v1::AuditPage>) -> Result<(), Failure> {
        self.start_printing(records).await?;
        self.await_previous_batch().await?;
        self.progress.clear();
        Ok(())
    }

    async fn await_previous_batch(&mut self) -> Result<bool, Failure> {
        let Some(printing) = self.printing.take() else { return Ok(true) };
        printing.await.map_err(|why| Failure::new(format!("the records could not be printed: {why}")))?.0
    }
}
